package bench

import (
	"context"
	"fmt"
	"time"
)

// brokerGone is why a run ends whose broker has ended.
type brokerGone struct{ err error }

func (e *brokerGone) Error() string { return e.err.Error() }
func (e *brokerGone) Unwrap() error { return e.err }

// watchBroker gives a context that ends, with the cause, when the broker does: clients wait for one that is away, and a
// run would take as long as they do. unwatch ends the watching.
func (run *Run) watchBroker(ctx context.Context) (watched context.Context, unwatch func()) {
	watched, end := context.WithCancelCause(ctx)
	if run.child != nil {
		go func() {
			select {
			case <-run.child.Done():
				end(&brokerGone{run.child.endError()})
			case <-watched.Done():
			}
		}()
		return watched, func() { end(nil) }
	}
	target := run.target()
	if target.Addr == "" {
		return watched, func() { end(nil) }
	}
	h, err := target.dialHeart(ctx)
	if err != nil { // the workload tells
		return watched, func() { end(nil) }
	}
	h.conn.SetDeadline(time.Time{})
	go func() {
		for err == nil {
			_, err = h.next()
		}
		end(&brokerGone{fmt.Errorf("bench: the broker at %s has ended, or a connection to it was cut: %w", target.Addr, err)})
	}()
	return watched, func() {
		end(nil)
		h.conn.Close()
	}
}
