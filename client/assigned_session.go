package client

import (
	"context"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// The calls below are for programs that schedule the work on an assigned group by themselves. Consumer.RunAssigned does
// all of it.

// JoinOptions configure Session.JoinTopic. The zero value suits most programs.
type JoinOptions struct {
	// FilterTags, Start, StartAt and Create apply when the group first reads the topic. See PopOptions.
	FilterTags []string
	Start      Start
	StartAt    time.Time
	Create     bool
}

// OwnedQueue is a queue of an assigned group that belongs to a session.
type OwnedQueue struct {
	Topic string
	Queue int
	// Claim is the fencing token of the queue. It is greater than the claim of every earlier owner, even across broker
	// restarts.
	Claim uint64
	// Offset is the offset of the first message that the group has not committed.
	Offset uint64
	// Move is the time left to hand the queue over to another session. It is 0 if the queue is not moving.
	Move time.Duration
}

// Share lists the queues of a topic that a session owns.
type Share struct {
	GroupVersion uint64
	Queues       int // number of queues in the topic
	Members      int // number of sessions that share them
	Own          []OwnedQueue
}

// JoinTopic asks for the session's share of a topic's queues, and returns the queues that the session owns. Call it
// again when QueuesChanged signals, and after GiveUpQueues. A session that owns no queue stays a member and may get one
// later.
//
// Errors: ErrGroupMode if the group is not assigned; ErrTopicNotFound; the error of Session.Err.
func (s *Session) JoinTopic(ctx context.Context, topic string, o JoinOptions) (*Share, error) {
	if err := s.client.checkFilter(ctx, s.group, topic, o.FilterTags); err != nil {
		return nil, err
	}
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

// QueuesChanged returns a channel that receives a value when the session's queues may have been reassigned. Call
// JoinTopic to get the new share.
func (s *Session) QueuesChanged() <-chan struct{} { return s.queuesChanged }

// GiveUpQueues releases queues to other sessions. Commit their offsets first. It ignores queues that the session no
// longer owns under the given Claim.
func (s *Session) GiveUpQueues(ctx context.Context, topic string, queues ...OwnedQueue) error {
	request := protocol.GiveUpQueuesRequest{Session: s.id, Topic: topic, Queues: make([]protocol.ClaimedQueue, len(queues))}
	for i := range queues {
		request.Queues[i] = protocol.ClaimedQueue{Queue: uint16(queues[i].Queue), Claim: queues[i].Claim}
	}
	return s.assigned(ctx, protocol.OpGiveUpQueues, 0, request.Validate(), &request, nil)
}

// PullOptions configure Session.Pull.
type PullOptions struct {
	Topic  string
	Queue  int
	Claim  uint64 // from OwnedQueue
	Offset uint64 // offset of the first message to read

	// Max is the maximum number of messages, from 1 (the default) to 256. MaxBytes is their maximum total size, at most
	// 1 MiB (the default). The first message is returned even if it exceeds MaxBytes.
	Max      int
	MaxBytes int
	// Await is how long the broker waits if there is no message, at most 5 min. The call's context can shorten the
	// wait.
	Await time.Duration
}

// Pulled is the result of Session.Pull.
type Pulled struct {
	Messages []*StoredMessage // in queue order; empty if none arrived in time
	Next     uint64           // offset for the next Pull, after any deleted or filtered messages
	End      uint64           // offset that the next message of the queue will get
	Damaged  int              // number of messages skipped because the log is damaged
	Move     time.Duration    // time left to hand the queue over; 0 if it is not moving
}

// Pull reads messages from a queue that the session owns. Reading does not record progress; CommitOffsets does. Only
// one Pull per queue can wait, and a later Pull replaces it.
//
// Errors: ErrNotOwner if the session does not own the queue under that claim; the error of Session.Err.
func (s *Session) Pull(ctx context.Context, o PullOptions) (*Pulled, error) {
	a, err := s.pull(ctx, &o)
	if err != nil {
		return nil, err
	}
	p := &Pulled{Next: a.Next, End: a.End, Damaged: int(a.Damaged), Move: milliseconds(a.MoveMs), Messages: make([]*StoredMessage, len(a.Rows))}
	memory := make([]StoredMessage, len(a.Rows))
	records := openRecords(protocol.OpPull, o.Topic, a.Records)
	defer records.close()
	for i := range memory {
		p.Messages[i] = &memory[i]
		records.read(&memory[i], a.Rows[i])
	}
	records.expandMembers()
	return p, nil
}

func (s *Session) pull(ctx context.Context, o *PullOptions) (*protocol.PullAnswer, error) {
	switch {
	case o.Max < 0 || o.Max > protocol.MaxPopMessages:
		return nil, invalid(protocol.OpPull, "cannot pull %d messages: the number must be 1 to %d", o.Max,
			protocol.MaxPopMessages)
	case o.MaxBytes < 0 || o.MaxBytes > protocol.MaxPopBytes:
		return nil, invalid(protocol.OpPull, "a pull of %d bytes, limit %d", o.MaxBytes, protocol.MaxPopBytes)
	case o.Queue < 0 || o.Queue >= protocol.MaxQueuesPerTopic:
		return nil, invalid(protocol.OpPull, "invalid queue %d: must be 0 to %d", o.Queue, protocol.MaxQueuesPerTopic-1)
	}
	request := protocol.PullRequest{
		Session: s.id, Topic: o.Topic, Queue: uint16(o.Queue), Claim: o.Claim, Offset: o.Offset,
		Max: uint16(max(o.Max, 1)), MaxBytes: uint32(o.MaxBytes), AwaitMs: awaitMs(ctx, o.Await),
		Blocks: s.client.link.limits.Load().takesBlocks(),
	}
	if err := request.Validate(); err != nil {
		return nil, refused(protocol.OpPull, err)
	}
	if err := s.Err(); err != nil {
		return nil, err
	}
	a := new(protocol.PullAnswer)
	c := s.client.link.newCall(protocol.OpPull, 0, 1<<minFrameClass)
	if c.frame.b = request.Append(c.frame.b); request.Blocks {
		c.version3Bytes = 1
	}
	err := s.client.link.doAliased(ctx, c, a)
	s.endIfLost(err)
	if err != nil {
		return nil, err
	}
	return a, nil
}

// QueueOffset states that all messages of a queue below Offset are done.
type QueueOffset struct {
	Queue  int
	Claim  uint64 // from OwnedQueue
	Offset uint64
}

// CommitResult is the result of committing one QueueOffset.
type CommitResult struct {
	Committed uint64 // the committed offset; the end of the queue if the offset was beyond it
	Err       error  // ErrNotOwner, or ErrInvalid for an offset below Committed or beyond the end
}

// CommitOffsets records the progress in up to 1,024 queues that the session owns, and returns when the broker has it on
// disk. Committing the same offset again succeeds. Unless the whole call fails, there is one result per queue, and the
// error is the first error among the results.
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
		return nil, fmt.Errorf("leasemq: invalid answer from the broker: %d results for %d queues", len(a.Results), len(offsets))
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
			what = "which is beyond the end,"
		}
		results[i].Err = &StatusError{
			Op: Op(protocol.OpCommitOffset), Status: Status(from.Status), Reason: Reason(from.Reason),
			Message: fmt.Sprintf("queue %d of %s, offset %d, %s %d", offsets[i].Queue, topic, offsets[i].Offset, what, from.Offset),
		}
		if first == nil {
			first = results[i].Err
		}
	}
	return results, first
}

// assigned performs a plain request of an assigned group. illegal is the result of validating the request.
func (s *Session) assigned(ctx context.Context, op protocol.Opcode, flags protocol.Flags, illegal error, request, answer protocol.Body) error {
	if illegal != nil {
		return refused(op, illegal)
	}
	if err := s.Err(); err != nil {
		return err
	}
	err := s.client.link.roundTrip(ctx, op, flags, request, answer)
	s.endIfLost(err)
	return err
}

// queuesChanged handles the push QUEUES_CHANGED: the queues of a session's topic have been reassigned.
func (c *Client) queuesChanged(m protocol.QueuesChanged) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s != nil {
		s.signalQueuesChanged()
	}
}

func (s *Session) signalQueuesChanged() {
	select {
	case s.queuesChanged <- struct{}{}:
	default:
	}
}
