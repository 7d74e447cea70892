package client

import "context"

// freeKey tells the broker that no handler runs on j any more, if its lease was revoked in a group with key rules. The
// broker holds the key until then. It refuses the call, so the result does not matter; if the call is lost, the key is
// free when the lease would have ended. The caller holds consumerRun.mu.
func (j *job) freeKey() {
	d, cancelled := j.lease, j.wasCancelled()
	s := d.session
	if j.lost == nil || !s.byKey.Load() || s.Err() != nil {
		return
	}
	receipt := d.Receipt
	go func() {
		ctx, cancel := context.WithTimeout(s.ctx, answerTimeout)
		defer cancel()
		if cancelled {
			s.AckReceipts(ctx, []AckEntry{{Receipt: receipt}})
			return
		}
		// An ack would mark the message as done if its lease has merely expired.
		s.mu.Lock()
		ordinal := d.ordinal + 1
		s.mu.Unlock()
		s.ChangeInvisible(ctx, []Change{{Receipt: receipt, Ordinal: ordinal, Cause: CausePostponed}})
	}()
}
