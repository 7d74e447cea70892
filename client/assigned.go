package client

import (
	"context"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// The calls below are for programs that schedule the work on an assigned group by themselves. Consumer.RunAssigned does
// all of it.

// JoinOptions of Session.JoinTopic. The zero value is right for most.
type JoinOptions struct {
	// FilterTags, Start, StartAt and Create count when the group reads the topic for the first time: see PopOptions.
	FilterTags []string
	Start      Start
	StartAt    time.Time
	Create     bool
}

// OwnedQueue is a queue of an assigned group that belongs to a session.
type OwnedQueue struct {
	Topic string
	Queue int
	// Claim names this ownership. It is greater than that of every owner before, also over restarts of the broker: a
	// fencing token for the queue.
	Claim uint64
	// Offset is that of the first message that the group has not done.
	Offset uint64
	// Move is how much time is left to finish with the queue, since another session is to have it; 0: it stays.
	Move time.Duration
}

// Share is what a session has of a topic's queues.
type Share struct {
	GroupVersion uint64
	Queues       int // of the topic
	Members      int // sessions that share them
	Own          []OwnedQueue
}

// JoinTopic has the session take its share of a topic's queues, and tells which it has. Call it again when
// QueuesChanged says so, and after GiveUpQueues. A session that owns nothing waits until it is given a queue.
//
// Errors: ErrGroupMode if the group is not assigned; ErrTopicNotFound; those of the session.
func (s *Session) JoinTopic(ctx context.Context, topic string, o JoinOptions) (*Share, error) {
	request := protocol.JoinTopicRequest{Session: s.id, Topic: topic, FilterTags: o.FilterTags, Start: uint8(o.Start)}
	if !o.StartAt.IsZero() {
		request.Start, request.StartTimeMs = protocol.StartTime, uint64(max(o.StartAt.UnixMilli(), 1))
	}
	var flags protocol.Flags
	if o.Create {
		flags = protocol.FlagCreate
	}
	var a protocol.JoinTopicAnswer
	if err := s.assigned(ctx, protocol.OpJoinTopic, flags, request.Validate(), &request, &a); err != nil {
		return nil, err
	}
	share := &Share{GroupVersion: a.GroupVersion, Queues: int(a.Queues), Members: int(a.Members), Own: make([]OwnedQueue, len(a.Own))}
	for i := range a.Own {
		q := &a.Own[i]
		share.Own[i] = OwnedQueue{Topic: topic, Queue: int(q.Queue), Claim: q.Claim, Offset: q.Offset, Move: milliseconds(q.MoveMs)}
	}
	return share, nil
}

// QueuesChanged gets a value when the queues of the session's topics may have been shared out anew: JoinTopic tells.
func (s *Session) QueuesChanged() <-chan struct{} { return s.shared }

// GiveUpQueues gives queues to others. Commit what is done first. Queues that the session does not own by their Claim
// any more are passed over.
func (s *Session) GiveUpQueues(ctx context.Context, topic string, queues ...OwnedQueue) error {
	request := protocol.GiveUpQueuesRequest{Session: s.id, Topic: topic, Queues: make([]protocol.ClaimedQueue, len(queues))}
	for i := range queues {
		request.Queues[i] = protocol.ClaimedQueue{Queue: uint16(queues[i].Queue), Claim: queues[i].Claim}
	}
	return s.assigned(ctx, protocol.OpGiveUpQueues, 0, request.Validate(), &request, nil)
}

// PullOptions of Session.Pull.
type PullOptions struct {
	Topic  string
	Queue  int
	Claim  uint64 // of the OwnedQueue
	Offset uint64 // of the first message that is wanted

	// Max messages are read at most, 1 to 256 (0: 1), and at most MaxBytes of records (0 is 1 MiB, the most), but always
	// one if there is one.
	Max      int
	MaxBytes int
	// Await is how long the broker waits for a message when there is none, at most 5 min; no longer than the context of
	// the call lives.
	Await time.Duration
}

// Pulled is the answer to Session.Pull.
type Pulled struct {
	Messages []*StoredMessage // in the order of the queue; none: nothing came in time
	Next     uint64           // offset to go on from: others between may be gone, or not for the group's tags
	End      uint64           // offset that the next message of the queue will get
	Damaged  int              // messages that were passed because the broker's log is damaged there
	Move     time.Duration    // another session is to have the queue, after this time at the latest; 0: it stays
}

// Pull reads messages of a queue that the session owns. Nothing becomes of them: CommitOffsets says how far the work
// is. One Pull of a queue waits at a time; a later one takes its place.
//
// Errors: ErrNotOwner if the session does not own the queue by that claim; those of the session.
func (s *Session) Pull(ctx context.Context, o PullOptions) (*Pulled, error) {
	a, err := s.pull(ctx, &o)
	if err != nil {
		return nil, err
	}
	p := &Pulled{Next: a.Next, End: a.End, Damaged: int(a.Damaged), Move: milliseconds(a.MoveMs), Messages: make([]*StoredMessage, len(a.Rows))}
	memory := make([]StoredMessage, len(a.Rows))
	for i := range memory {
		p.Messages[i] = &memory[i]
		memory[i].read(protocol.OpPull, o.Topic, a.Record(i))
	}
	return p, nil
}

func (s *Session) pull(ctx context.Context, o *PullOptions) (*protocol.PullAnswer, error) {
	switch {
	case o.Max < 0 || o.Max > protocol.MaxPopMessages:
		return nil, invalid(protocol.OpPull, "a pull of %d messages, 1 to %d are legal", o.Max, protocol.MaxPopMessages)
	case o.MaxBytes < 0 || o.MaxBytes > protocol.MaxPopBytes:
		return nil, invalid(protocol.OpPull, "a pull of %d bytes, limit %d", o.MaxBytes, protocol.MaxPopBytes)
	case o.Queue < 0 || o.Queue >= protocol.MaxQueuesPerTopic:
		return nil, invalid(protocol.OpPull, "queue %d, 0 to %d are legal", o.Queue, protocol.MaxQueuesPerTopic-1)
	}
	request := protocol.PullRequest{
		Session: s.id, Topic: o.Topic, Queue: uint16(o.Queue), Claim: o.Claim, Offset: o.Offset,
		Max: uint16(max(o.Max, 1)), MaxBytes: uint32(o.MaxBytes), AwaitMs: awaitMs(ctx, o.Await),
	}
	if err := request.Validate(); err != nil {
		return nil, refused(protocol.OpPull, err)
	}
	if err := s.Err(); err != nil {
		return nil, err
	}
	a := new(protocol.PullAnswer)
	err := s.client.link.whole(ctx, protocol.OpPull, &request, a)
	s.heard(err)
	if err != nil {
		return nil, err
	}
	return a, nil
}

// QueueOffset says that the group has done the messages of a queue below Offset.
type QueueOffset struct {
	Queue  int
	Claim  uint64 // of the OwnedQueue
	Offset uint64
}

// CommitResult is what became of a QueueOffset.
type CommitResult struct {
	Committed uint64 // what the queue has now; for an offset behind the end of the queue: that end
	Err       error  // a *StatusError: ErrNotOwner, or ErrInvalid for an offset that lies below Committed or behind the end of the queue
}

// CommitOffsets says how far the work on queues that the session owns is done, up to 1,024 at once. The answer comes
// when the broker has it on disk. An offset that is committed already is no error. There is a result for each queue,
// unless the whole call has failed; the error is the first of theirs.
func (s *Session) CommitOffsets(ctx context.Context, topic string, offsets []QueueOffset) ([]CommitResult, error) {
	request := protocol.CommitOffsetRequest{Session: s.id, Topic: topic, Queues: make([]protocol.QueueOffset, len(offsets))}
	for i, q := range offsets {
		request.Queues[i] = protocol.QueueOffset{Queue: uint16(q.Queue), Claim: q.Claim, Offset: q.Offset}
	}
	var a protocol.CommitOffsetAnswer
	if err := s.assigned(ctx, protocol.OpCommitOffset, 0, request.Validate(), &request, &a); err != nil {
		return nil, err
	}
	if len(a.Results) != len(offsets) {
		return nil, fmt.Errorf("leasemq: broken answer of the broker: %d results for %d queues", len(a.Results), len(offsets))
	}
	results := make([]CommitResult, len(offsets))
	var first error
	for i := range results {
		from := &a.Results[i]
		results[i].Committed = from.Offset
		if from.Status == protocol.OK {
			continue
		}
		what := "committed"
		if from.Status == protocol.Invalid && offsets[i].Offset > from.Offset {
			what = "which lies behind the end,"
		}
		results[i].Err = &StatusError{
			Op: protocol.OpCommitOffset, Status: from.Status, Reason: from.Reason,
			Message: fmt.Sprintf("queue %d of %s, offset %d, %s %d", offsets[i].Queue, topic, offsets[i].Offset, what, from.Offset),
		}
		if first == nil {
			first = results[i].Err
		}
	}
	return results, first
}

// assigned is a call of the session with nothing else to it. illegal is what is wrong with the request.
func (s *Session) assigned(ctx context.Context, op protocol.Opcode, flags protocol.Flags, illegal error, request, answer protocol.Body) error {
	if illegal != nil {
		return refused(op, illegal)
	}
	if err := s.Err(); err != nil {
		return err
	}
	err := s.client.link.simple(ctx, op, flags, request, answer)
	s.heard(err)
	return err
}

// queuesChanged is the broker's word, unasked, that the queues of a session's topic have been shared out anew.
func (c *Client) queuesChanged(m protocol.QueuesChanged) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s != nil {
		s.signalShared()
	}
}

func (s *Session) signalShared() {
	select {
	case s.shared <- struct{}{}:
	default:
	}
}
