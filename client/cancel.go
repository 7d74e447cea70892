package client

import (
	"context"
	"errors"

	"github.com/leasemq/leasemq/protocol"
)

// ErrCancelled is why the context of a handler ends whose message was cancelled (Client.CancelMessage). What the
// handler returns after that is no failure. errors.Is finds ErrLeaseLost beside it.
var ErrCancelled = errors.New("leasemq: the message was cancelled")

// CancelledJob is what became of a message in one group when it was cancelled.
type CancelledJob struct {
	Group     string
	Was       JobState // what the group did with it
	Cancelled bool     // false: it was over before
}

// CancelMessage has a message given to nobody any more: in one group, or in all that read its topic (group ""). What
// waits never runs. Where it runs, the context of its handler ends with ErrCancelled. The result tells what the message
// was doing in each group; without any, no group reads the topic, and one that begins to do so later gets the message.
// One that is delayed is taken back (Recall), which is possible for all groups only.
//
// Errors: ErrMessageNotFound; ErrOutcomeUnknown if the answer was lost; ErrUnsupported from a broker that is older than
// this call.
func (c *Client) CancelMessage(ctx context.Context, id MessageID, group string) ([]CancelledJob, error) {
	return c.cancelMessage(ctx, &protocol.CancelRequest{Group: group, MessageID: id})
}

// CancelDelayed is CancelMessage for one that is or was delayed, by the name that its send or Reschedule gave.
func (c *Client) CancelDelayed(ctx context.Context, id DelayedID, group string) ([]CancelledJob, error) {
	return c.cancelMessage(ctx, &protocol.CancelRequest{Group: group, MessageID: id.ID, Handle: id.Handle})
}

// CancelMessageByKey is CancelMessage for the message of a topic that was sent with a unique key.
func (c *Client) CancelMessageByKey(ctx context.Context, topic, uniqueKey, group string) ([]CancelledJob, error) {
	if len(uniqueKey) > protocol.MaxFieldBytes {
		return nil, invalid(protocol.OpCancel, "a unique key of %d bytes, up to %d are legal", len(uniqueKey), protocol.MaxFieldBytes)
	}
	return c.cancelMessage(ctx, &protocol.CancelRequest{Group: group, Topic: topic, UniqueKey: []byte(uniqueKey)})
}

func (c *Client) cancelMessage(ctx context.Context, r *protocol.CancelRequest) ([]CancelledJob, error) {
	for {
		var a protocol.CancelAnswer
		if err := c.admin(ctx, protocol.OpCancel, r.Validate(), r, &a); err != nil {
			return nil, err
		}
		switch a.State {
		case protocol.MessageUnknown:
			return nil, ErrMessageNotFound
		case protocol.MessageTakenBack:
			return nil, nil
		case protocol.MessageDelayed:
			if r.Group != "" {
				return nil, invalid(protocol.OpCancel, "the message is delayed, and in no group yet: it can be cancelled for all groups only")
			}
			errs, err := c.Recall(ctx, a.Topic, DelayedID{a.Handle, a.MessageID})
			if err == nil {
				err = errs[0]
			}
			if errors.Is(err, ErrAlreadyDelivered) || errors.Is(err, ErrNotPending) {
				continue // it has become visible, or was rescheduled, meanwhile
			}
			return nil, err
		}
		jobs := make([]CancelledJob, 0, len(a.Groups))
		for _, g := range a.Groups {
			jobs = append(jobs, CancelledJob{g.Group, jobStateOf(g.Was), g.Cancelled})
		}
		return jobs, nil
	}
}

// messageCancelled is the broker's word, unasked, that a message was cancelled which a session holds.
func (c *Client) messageCancelled(m protocol.Cancelled) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s == nil {
		return
	}
	if run := s.run.Load(); run != nil {
		go run.taken(&takenLease{m, ErrCancelled})
	}
}

// takenLease is a lease that somebody else has ended, and why the work on its message is to end.
type takenLease struct {
	protocol.Cancelled
	why error
}

// maxEarly is how many of them are remembered that were ended before the answer to their pop was looked at.
const maxEarly = 64

// taken ends the work on a message that somebody has cancelled, or released.
func (r *consumerRun) taken(m *takenLease) {
	var due dueList
	r.mu.Lock()
	if j := r.jobOf(&m.Cancelled); j == nil {
		r.early = append(r.early, *m)
		r.early = r.early[max(len(r.early)-maxEarly, 0):]
	} else if !j.told && j.lost == nil {
		j.lost = m.why
		if j.state == jobRunning && errors.Is(m.why, ErrReleased) && !j.work.released {
			j.work.released = true
			r.released++
		}
		if j.state != jobFinished {
			r.keeper.drop(&j.moment)
			r.leaseOver(j, m.why, &due)
		}
		j.held.forget()
	}
	r.mu.Unlock()
	due.carryOut(r)
}

// jobOf finds the job whose lease was cancelled; nil: there is none. The caller holds r.mu.
func (r *consumerRun) jobOf(m *protocol.Cancelled) *job {
	for j := range r.jobs {
		if d := j.held; d.Token == m.Token && d.Offset == m.Offset && d.Queue == int(m.Queue) && d.Topic == m.Topic {
			return j
		}
	}
	return nil
}

// wasCancelled tells whether somebody has cancelled the message of j.
func (j *job) wasCancelled() bool { return errors.Is(j.lost, ErrCancelled) }
