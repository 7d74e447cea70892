package grpcapi

import (
	"context"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// changeTries is how often the gateway tries a change of its own that the broker cannot make at the moment.
	changeTries = 30
	retryDelay  = time.Second
)

// replyLeases are the open leases of one reply to a receive, which the gateway changes on the client's behalf. Only one
// goroutine may change them.
type replyLeases struct {
	consumer    *consumer
	poppedAt    time.Time
	firstLength time.Duration
	likelyCause string // why the reply's only message would cause its loss; empty if nothing suggests that

	mu       sync.Mutex
	ordinals map[string]uint32 // of the next change, by receipt
}

// remove forgets a lease that has ended, and returns the number of those that are left.
func (l *replyLeases) remove(receipt []byte) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.ordinals, string(receipt))
	return len(l.ordinals)
}

func (l *replyLeases) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.ordinals)
}

// release makes the messages of a reply that has not arrived ready again. That does not count as an attempt, unless the
// message itself is the likely cause, and would come back forever.
func (l *replyLeases) release() {
	x := client.Change{Cause: client.CauseUnseen}
	if l.likelyCause != "" {
		x = client.Change{
			Cause: client.CauseFailed, Reason: "the message did not reach a RocketMQ consumer, and " + l.likelyCause,
		}
	}
	l.change(x)
}

// setLength makes the leases end after length, which must be positive.
func (l *replyLeases) setLength(length time.Duration) {
	l.change(client.Change{Cause: client.CauseRenew, Invisible: length})
}

// change makes x for every lease. Leases stand still while the broker is down, so it waits for the broker without a
// limit.
func (l *replyLeases) change(x client.Change) {
	var changes []client.Change
	l.mu.Lock()
	for receipt, ordinal := range l.ordinals {
		x.Receipt, x.Ordinal = []byte(receipt), ordinal
		changes = append(changes, x)
	}
	l.mu.Unlock()
	g := l.consumer.g
	for try := 1; len(changes) > 0; try++ {
		if changes = l.try(g.Running, changes); len(changes) == 0 || try == changeTries {
			return
		}
		select {
		case <-time.After(retryDelay):
		case <-g.answering.Done():
			return
		}
	}
}

// try sends changes once, and returns those that are worth another try.
func (l *replyLeases) try(ctx context.Context, changes []client.Change) (again []client.Change) {
	x := l.consumer
	var results []client.SettleResult
	// The caller has no id, because this is no sign of life of the client.
	callErr := x.g.withSession(ctx, caller{Upstream: x.upstream}, x.group, x.id,
		func(s *client.Session) (err error) {
			if results, err = s.ChangeInvisible(ctx, changes); results == nil {
				return err
			}
			return nil // each change has its own result
		})
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, change := range changes {
		err := callErr
		if err == nil {
			err = results[i].Err
		}
		switch _, open := l.ordinals[string(change.Receipt)]; {
		case !open, bridge.BrokerStatus(err) == protocol.RenewLimit:
		case err == nil:
			l.ordinals[string(change.Receipt)]++
		case codeOf(handleError(err)) == wire.Code_BAD_HANDLE: // the lease has ended
			delete(l.ordinals, string(change.Receipt))
		default:
			again = append(again, change)
		}
	}
	return again
}
