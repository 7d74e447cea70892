package leader

import (
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state/assign"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// joinTopic decides a JOIN_TOPIC, whose answer lists the queues that the session owns.
func (sb *subscriptions) joinTopic(o *request.Request, r *protocol.JoinTopicRequest) {
	o.Client.Touch(r.Session) // route the session's pushes to this connection
	s, ok := sb.shares.AssignedSession(o, r.Session)
	if !ok {
		return
	}
	switch {
	case sb.Stopping():
		o.Refused(node.ErrStopping)
		return
	case o.Refused(sb.Tx.Admit(node.NewState(maxPopLogBytes))):
		return
	}
	topicSlot, err := sb.topics.ToUse(o, r.Topic)
	if o.Refused(err) {
		return
	}
	topic := sb.State.Topics.At(topicSlot).ID
	sb.revokeAfterReconnect(o.Client, &s, topic)
	var starts []uint64
	if _, known := sb.State.Leases.Find(s.Group, topic); !known {
		g, _ := sb.State.Sessions.GroupByID(s.Group)
		at := sb.pops.startOf(&g.Rules.GroupRules, &protocol.PopRequest{Start: r.Start, StartTimeMs: r.StartTimeMs})
		if starts = sb.pops.startsOf(at, topicSlot); starts == nil {
			spans := sb.SpansOf(topicSlot)
			o.Lookup(&sb.FindWorkers, func() (protocol.Body, error) {
				start, err := sb.searchTime(topic, spans, at.ms)
				if err != nil {
					return nil, err
				}
				return sb.joinAt(r, topic, &start)
			})
			return
		}
	}
	a, err := sb.join(&s, r, topicSlot, &foundStart{offsets: starts})
	if !o.Refused(err) {
		o.Reply(a)
	}
}

// joinAt completes joinTopic on a worker that has searched the log for the start offsets. It takes the lock.
func (sb *subscriptions) joinAt(
	r *protocol.JoinTopicRequest, topic uint32, start *foundStart,
) (a protocol.Body, err error) {
	if err := sb.Ctx.Err(); err != nil { // the search was cut short
		return nil, err
	}
	_, err = sb.Write(journal.Need{Bytes: maxPopLogBytes}, func(*journal.Tx) (err error) {
		s, status, why := sb.Session(r.Session)
		if status != protocol.OK {
			return &protocol.RequestError{Status: status, Message: why.Message}
		}
		topicSlot, there := sb.State.Topics.WithID(topic)
		if !there {
			return errTopicDeleted
		}
		a, err = sb.join(&s, r, topicSlot, start)
		return err
	})
	return a, err
}

// join makes a session a member of a share, and creates the subscription at start if there is none.
func (sb *subscriptions) join(
	s *heartbeat.Session, r *protocol.JoinTopicRequest, topicSlot uint32, start *foundStart,
) (*protocol.JoinTopicAnswer, error) {
	filter := node.FilterHashes(r.FilterTags)
	sub, err := sb.open(s.Slot, s.Group, topicSlot, filter, r.Start == protocol.StartTime, start)
	if err != nil {
		return nil, err
	}
	return sb.shares.Join(s.ID, topicSlot, sub.Slot), nil
}

// revokeAfterReconnect is called when a session joins a topic. A member that joins over a new connection may have
// missed pushes, so what it has prefetched is revoked.
func (sb *subscriptions) revokeAfterReconnect(c request.Client, s *heartbeat.Session, topic uint32) {
	run, n := &sb.bySession[s.Slot], assign.Name{Group: s.Group, Topic: topic}
	if run.joinedOver[topic] == c {
		return
	}
	if run.joinedOver == nil {
		run.joinedOver = map[uint32]request.Client{}
	}
	run.joinedOver[topic] = c
	if sb.State.Assigned.TakesPart(s.ID, n) {
		sb.shares.RevokeMember(n, s.ID)
	}
}

// sharesLeader implements assigned.Leader.
type sharesLeader struct {
	Front
	ld *Leader
}

func (x sharesLeader) RetryPull(sub uint32, queue uint16) { x.ld.subs.markActive(sub, queue) }

func (x sharesLeader) Committed(session uint32, n uint64) {
	x.ld.sessions.countAcked(session, n)
	x.ld.stalls.MarkProgress(session, x.ld.NowMs())
}
