// Package rig holds what the workloads of package bench and the drills of package drill share: clients, the broker's
// metrics, child processes and the page cache.
package rig

import (
	"context"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// StartPatience is how long a broker may take to start, and clients to resume their work.
	StartPatience = 30 * time.Second
	// StopPatience bounds the graceful shutdown of a broker or a worker.
	StopPatience = 10 * time.Second
	// WillPatience is how long to wait for a worker's will, which can be late on a busy machine.
	WillPatience = 5 * time.Second

	// FillBatch is the minimum number of messages per request while a topic is filled. Filling is not measured, so it
	// should be fast.
	FillBatch = 64
	// FillWindow is the number of requests in flight while a topic is filled.
	FillWindow = 8
)

// Sleep waits for d. If ctx ends first, it returns the cause.
func Sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return context.Cause(ctx)
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Microseconds returns d in Microseconds, with its fraction.
func Microseconds(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }

// FirstError keeps the first of the errors that several goroutines run into.
type FirstError struct {
	mu  sync.Mutex
	err error
}

// Set keeps err if it is the first.
func (f *FirstError) Set(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err == nil {
		f.err = err
	}
}

// Get returns the first error, or nil.
func (f *FirstError) Get() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}

// BrokerEnvironment returns the environment for a child. It removes the LEASEMQ_ settings, except those for tests, and
// disables the configuration file, because they belong to this machine's own broker.
func BrokerEnvironment(from []string) []string {
	env := slices.DeleteFunc(slices.Clone(from), func(pair string) bool {
		name, ours := strings.CutPrefix(pair, "LEASEMQ_")
		return ours && !strings.HasPrefix(name, "TEST_") && !strings.HasPrefix(name, "VERIFY=")
	})
	return append(env, "LEASEMQ_CONFIG="+os.DevNull)
}
