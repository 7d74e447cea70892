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

// MemoryBytes returns 0, because the size of the memory is known only on Linux.
func MemoryBytes() uint64 { return 0 }

// MaxMemoryBytes returns 0, like MemoryBytes.
func MaxMemoryBytes() uint64 { return 0 }
