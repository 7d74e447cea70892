// Package slow runs programs with the flush times, the round trips and the disk rate of a cloud machine. It acts from
// outside the programs, so it treats every broker and every version alike. It needs Linux and root.
//
// The programs share a network namespace, in which a TUN device delays the packets for 127.0.0.0/8. A seccomp filter
// holds their flushes, and a cgroup limits their disk. Only the cgroup outlives a process that is killed.
package slow

import (
	"errors"
	"flag"
	"fmt"
	"time"
)

// Setting says how slow a Machine is.
type Setting struct {
	Isolate      bool          // asks for a Machine even if nothing is slowed
	FlushDelay   time.Duration // is added to each flush
	NetworkDelay time.Duration // is added to each round trip, half in each direction
	DiskMBps     int           // limits reads and writes, in millions of bytes per second; 0 means no limit
}

// AddFlags defines the flags that all benchmarks share.
func (s *Setting) AddFlags(flags *flag.FlagSet) {
	flags.DurationVar(&s.FlushDelay, "flush-delay", 0, "add this time to each flush, such as 2ms; needs root")
	flags.DurationVar(&s.NetworkDelay, "network-delay", 0, "add this time to each round trip, such as 1ms; needs root")
	flags.IntVar(&s.DiskMBps, "disk-rate", 0, "limit the disk to this many `MB` per second, such as 125; needs root")
	flags.BoolVar(&s.Isolate, "isolate", false,
		"run in a network namespace, and count the bytes on the wire; a delay or a disk rate implies it; needs root")
}

// NeedsMachine reports whether programs must run on a Machine.
func (s Setting) NeedsMachine() bool { return s != Setting{} }

// maxDelay keeps the measurement of a Machine short, and catches a mistaken unit.
const maxDelay = 100 * time.Millisecond

// Check returns an error if a value is out of range.
func (s Setting) Check() error {
	if min(s.FlushDelay, s.NetworkDelay) < 0 || max(s.FlushDelay, s.NetworkDelay) > maxDelay {
		return fmt.Errorf("--flush-delay and --network-delay must be between 0 and %v", maxDelay)
	}
	if s.DiskMBps < 0 {
		return errors.New("--disk-rate must not be negative")
	}
	return nil
}

// Measured is what a program meets on a Machine. The times are medians.
type Measured struct {
	Flush     time.Duration `json:"flush_ns"`
	RoundTrip time.Duration `json:"round_trip_ns"`
	DiskMBps  float64       `json:"disk_mb_per_s,omitempty"` // 0 if the disk has no limit
}

// String returns a sentence for a report.
func (m Measured) String() string {
	text := fmt.Sprintf("A flush takes %.2f ms, and a round trip %.2f ms.",
		m.Flush.Seconds()*1e3, m.RoundTrip.Seconds()*1e3)
	if m.DiskMBps > 0 {
		text += fmt.Sprintf(" The disk writes %.0f MB/s.", m.DiskMBps)
	}
	return text
}
