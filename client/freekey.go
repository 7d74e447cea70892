package client

import "context"

// freeKey tells the broker that no handler runs on j any more, if its lease was revoked in a group with key rules. The
// broker holds the key until then, or until the lease would have ended. It refuses the call even if it frees the key.
// The caller holds consumerRun.mu.
func (j *job) freeKey() {
	d, cancelled := j.lease, j.wasCancelled()
	s := d.session
	if j.lost == nil || !s.byKey.Load() || s.Err() != nil {
		return
	}
	receipt := d.Receipt
	send := func() (err error) {
		ctx, cancel := context.WithTimeout(s.ctx, answerTimeout)
		defer cancel()
		if cancelled {
			_, err = s.AckReceipts(ctx, []AckEntry{{Receipt: receipt}})
			return err
		}
		// An ack would mark the message as done if its lease has merely expired.
		s.mu.Lock()
		ordinal := d.ordinal + 1
		s.mu.Unlock()
		_, err = s.ChangeInvisible(ctx, []Change{{Receipt: receipt, Ordinal: ordinal, Cause: CausePostponed}})
		return err
	}
	go func() {
		var wait backOff
		for shouldRetrySettle(send(), d.Deadline()) && pause(s.ctx, wait.next()) {
		}
	}()
}
