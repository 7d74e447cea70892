package consumequeue

import (
	"os"
	"sync/atomic"
	"syscall"
	"testing"
)

// A read waits for a free file descriptor, and then returns the entries.
func TestReadWaitsForADescriptor(t *testing.T) {
	s := newHarness(t, Options{CacheBytes: 2 * BlockBytes})
	var refused atomic.Int64
	s.o.ReadAt = func(f *os.File, b []byte, off int64) (int, error) {
		if refused.Add(-1) >= 0 {
			return 0, &os.PathError{Op: "open", Path: f.Name(), Err: syscall.EMFILE}
		}
		return f.ReadAt(b, off)
	}
	s.start(fromStart)
	s.append(queueA, 5000)
	s.settled()
	for _, offset := range []uint64{2000, 3000, 4000} { // evicts the earlier blocks
		s.peek(queueA, offset)
	}
	refused.Store(3)
	s.checkRead(queueA, 0, 100, false)
	if refused.Load() >= 0 {
		t.Errorf("%d refusals are left", refused.Load())
	}
}
