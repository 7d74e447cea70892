// Package diskwatch tells for how long operations on a disk have been hanging or failing.
package diskwatch

import (
	"container/list"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/system/readfault"
)

// failureCounts is the longest time for which a disk counts as failing after an operation has failed.
const failureCounts = 10 * time.Second

// Place names the bytes that an operation reads. The zero value means that they are not known.
type Place struct {
	File   string // "" for the log
	Offset int64  // in the file, or the position in the log
	Bytes  int
}

// InLog returns the place of some bytes of the log.
func InLog(position uint64, bytes int) Place { return Place{Offset: int64(position), Bytes: bytes} }

// Watch notices operations on the disk that hang or fail. An operation must not include a wait for anything else, such
// as a worker or another node, because a busy broker would then look sick. A Watch is safe for concurrent use.
type Watch struct {
	mu      sync.Mutex
	pending list.List // of operation, oldest first
	// The first and the latest of a series of failures.
	failingSince, failed time.Time
	failedPlace          Place
}

type operation struct {
	began time.Time
	place Place
}

// Begin is BeginAt for an operation without a place.
func (w *Watch) Begin() (end func(error)) { return w.BeginAt(Place{}) }

// BeginAt notes an operation until end is called with its result. Only an error of the operating system counts as a
// failure.
func (w *Watch) BeginAt(place Place) (end func(error)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	op := w.pending.PushBack(operation{time.Now(), place})
	return func(err error) {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.pending.Remove(op); readfault.IsFailure(err) {
			if time.Since(w.failed) >= failureCounts {
				w.failingSince = time.Now()
			}
			w.failed, w.failedPlace = time.Now(), place
		}
	}
}

// Finding is an operation that is in trouble, and for how long.
type Finding struct {
	Place Place
	For   time.Duration
}

// Look returns the oldest pending operation, and the latest of a series of failures.
func (w *Watch) Look() (pending, failing Finding) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if oldest := w.pending.Front(); oldest != nil {
		op := oldest.Value.(operation)
		pending = Finding{op.place, time.Since(op.began)}
	}
	if time.Since(w.failed) < failureCounts {
		failing = Finding{w.failedPlace, time.Since(w.failingSince)}
	}
	return pending, failing
}

// Retry repeats the latest operation that has failed, and ends the series of failures if it works now. The success of
// any other operation proves less, because it may have come from the page cache.
func (w *Watch) Retry(read func(Place) error) {
	_, failing := w.Look()
	if failing.Place.Bytes == 0 {
		return
	}
	began, end := time.Now(), w.BeginAt(failing.Place)
	err := read(failing.Place)
	end(nil) // a place that no caller needs any more must not keep the disk failing
	w.mu.Lock()
	defer w.mu.Unlock()
	if err == nil && !w.failed.After(began) {
		w.failed = time.Time{}
	}
}
