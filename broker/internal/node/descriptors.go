package node

import (
	"github.com/leasemq/leasemq/delay"
	"golang.org/x/sys/unix"
)

// Connections get at least half of the file descriptors (package netserver). Log segments, index files and delay runs
// each get at most an eighth.

// FileLimit returns how many files the process may have open.
func FileLimit() uint64 {
	var l unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &l) != nil {
		return 1024
	}
	return uint64(l.Cur)
}

// openSegments is how many log segments are kept open for reading.
func openSegments(limit uint64) int { return int(max(min(limit/8, 1024), 4)) }

// openIndexFiles is how many files of the queue index are kept open.
func openIndexFiles(limit uint64) int { return int(max(min(limit/8, 256), 4)) }

// delayRuns is how many runs of each kind the delay index may have. Each run uses a descriptor.
func delayRuns(limit uint64) int { return int(max(min(limit/8/delay.Kinds, 96), 4)) }
