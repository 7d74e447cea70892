//go:build !linux

package stats

import (
	"time"

	"golang.org/x/sys/unix"
)

// processUse returns the CPU time of this process. Its anonymous memory is known only on Linux.
func processUse() (cpu time.Duration, rssAnon uint64) {
	var u unix.Rusage
	if unix.Getrusage(unix.RUSAGE_SELF, &u) == nil {
		cpu = time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	return cpu, 0
}

// maxMemoryBytes returns 0, because the size of the memory is known only on Linux.
func maxMemoryBytes() uint64 { return 0 }
