// Package diskwatch tells for how long operations on a disk have been hanging or failing.
package diskwatch

import (
	"container/list"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/storage/readfault"
)

// failureCounts is how long a disk counts as failing after an operation has failed.
const failureCounts = 10 * time.Second

// Watch notices operations on the disk that hang or fail. It is safe for concurrent use.
type Watch struct {
	mu      sync.Mutex
	pending list.List // of time.Time, oldest first
	// The first and the latest of a series of failures.
	failingSince, failed time.Time
}

// Begin notes an operation until end is called with its result. Only an error of the operating system
// counts as a failure.
func (w *Watch) Begin() (end func(error)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	op := w.pending.PushBack(time.Now())
	return func(err error) {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.pending.Remove(op); readfault.IsFailure(err) {
			if time.Since(w.failed) >= failureCounts {
				w.failingSince = time.Now()
			}
			w.failed = time.Now()
		}
	}
}

// BeginAfter is Begin for work that consists of many operations, and counts as pending only once it has taken grace.
func (w *Watch) BeginAfter(grace time.Duration) (end func()) {
	begun := make(chan func(error), 1)
	timer := time.AfterFunc(grace, func() { begun <- w.Begin() })
	return func() {
		if !timer.Stop() {
			(<-begun)(nil)
		}
	}
}

// Look returns how long the oldest pending operation has taken, and for how long operations have been failing.
func (w *Watch) Look() (waited, failing time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if oldest := w.pending.Front(); oldest != nil {
		waited = time.Since(oldest.Value.(time.Time))
	}
	if time.Since(w.failed) < failureCounts {
		failing = time.Since(w.failingSince)
	}
	return waited, failing
}
