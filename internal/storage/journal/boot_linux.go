package journal

import (
	"crypto/sha256"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// bootID identifies the current boot of the machine. It includes the time namespace, because each namespace can have
// its own offset for the boot clock.
var bootID = sync.OnceValue(func() (id [16]byte) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return id
	}
	namespace, _ := os.Readlink("/proc/self/ns/time") // kernels before 5.6 have no time namespaces
	sum := sha256.Sum256(append(boot, namespace...))
	copy(id[:], sum[:])
	return id
})

// Boot implements BootClock.
func (c systemClock) Boot() (id [16]byte, since time.Duration) {
	var t unix.Timespec
	if unix.ClockGettime(unix.CLOCK_BOOTTIME, &t) != nil {
		return id, c.Mono()
	}
	return bootID(), time.Duration(t.Nano())
}
