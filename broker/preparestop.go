package broker

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Before a broker is stopped it can be drained (PREPARE_STOP): it gives out no messages, so that consumers finish what
// they hold. Everything else goes on. That is no state: a broker that starts gives out messages. Engine.Drain, the stop
// itself, is something else.

// prepareStop begins to withhold all messages, or ends that.
func (e *section) prepareStop(_ *op, r *protocol.PrepareStopRequest) {
	if r.ForMs == 0 {
		e.giveOutAgain()
		return
	}
	e.withheldTo.Store(e.lease.Now() + int64(r.ForMs))
	last := time.Duration(r.ForMs) * time.Millisecond
	e.Later(func() {
		e.logger.Warn("no messages are given out, so that the broker can be stopped", "for at most", last)
	})
}

// withholds tells whether a subscription gets no messages at the moment, whatever there is.
func (e *section) withholds(sub uint32) bool { return e.subRun[sub].paused || e.withheldTo.Load() != 0 }

// endWithholding gives out messages again when the time is over that was asked for.
func (e *section) endWithholding(nowMs int64) {
	if to := e.withheldTo.Load(); to != 0 && nowMs >= to {
		e.giveOutAgain()
	}
}

func (e *section) giveOutAgain() {
	if e.withheldTo.Swap(0) == 0 {
		return
	}
	for slot := range e.subRun {
		e.markDirty(uint32(slot))
	}
	e.Later(func() { e.logger.Info("messages are given out again") })
}

// Withholds tells for how long the broker gives out no messages because it is to be stopped; 0: it gives them out.
func (e *Engine) Withholds() time.Duration {
	to := e.withheldTo.Load()
	if to == 0 {
		return 0
	}
	return time.Duration(max(to-e.lease.Now(), 1)) * time.Millisecond
}
