package bench

import (
	"context"
	"fmt"
	"time"
)

// brokerGone is the cause with which a run is cancelled when its broker has ended.
type brokerGone struct{ err error }

func (e *brokerGone) Error() string { return e.err.Error() }
func (e *brokerGone) Unwrap() error { return e.err }

// watchBroker returns a context that is cancelled with a brokerGone when the broker ends. Without it, the run would
// hang while its clients wait for the broker to return. unwatch stops the watch.
func (run *Run) watchBroker(ctx context.Context) (watched context.Context, unwatch func()) {
	watched, end := context.WithCancelCause(ctx)
	if run.child != nil {
		go func() {
			select {
			case <-run.child.Done():
				end(&brokerGone{run.child.EndError()})
			case <-watched.Done():
			}
		}()
		return watched, func() { end(nil) }
	}
	target := run.Target
	if target.Addr == "" {
		return watched, func() { end(nil) }
	}
	h, err := target.DialFrameConn(ctx)
	if err != nil { // the workload will report the error
		return watched, func() { end(nil) }
	}
	h.conn.SetDeadline(time.Time{})
	go func() {
		for err == nil {
			_, err = h.read()
		}
		end(&brokerGone{fmt.Errorf("bench: the broker at %s has ended, or a connection to it was cut: %w", target.Addr, err)})
	}()
	return watched, func() {
		end(nil)
		h.Close()
	}
}
