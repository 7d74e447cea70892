package server

import (
	"os"
	"runtime"
)

// ballastBytes is the size of an allocation that makes garbage collections rare. With a small live heap, the collector
// would run every few MiB and take CPU time from the event loops, which delays all clients on a small machine. The
// ballast sets a lower bound on the live heap. It is never touched, so it uses no physical memory. Unlike a larger
// GOGC, it does not multiply the memory of a broker with GiBs of leases.
const ballastBytes = 32 << 20

// garbagePercent is the broker's default GOGC. The live heap consists mostly of pages without pointers, which are cheap
// to collect. So 40 is as fast as Go's default of 100, and a broker with millions of messages needs a quarter less
// memory.
const garbagePercent = 40

// keepProcessorIdle lets a small machine run a third goroutine at once. The event loop and the log's writer mostly wait
// in system calls. If they occupy all of Go's processors, the runtime keeps waking a thread to take one back. A value
// that the operator has set, or that a CPU quota has lowered, stays in force.
func keepProcessorIdle() {
	if n := runtime.GOMAXPROCS(0); n < 3 && n == runtime.NumCPU() && os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(3)
	}
}
