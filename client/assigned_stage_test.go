package client

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/protocol"
)

// queueStage is a stage on which RunAssigned runs.
type queueStage struct {
	*stage
	waiting map[int]request // the newest PULL of each queue
}

// runAssigned starts RunAssigned with h, and answers its registration and its first JOIN_TOPIC.
func runAssigned(t *testing.T, b *fakeBroker, o ConsumerOptions, h Handler, own ...protocol.OwnedQueue) *queueStage {
	t.Helper()
	s := &queueStage{stageFor(t, b, o), map[int]request{}}
	s.starts(func(ctx context.Context) error { return s.k.RunAssigned(ctx, h) })
	s.register(77)
	s.shares(own...)
	return s
}

// reconnected takes the client's next connection. What came over the last one is not to be answered any more.
func (s *queueStage) reconnected() {
	for len(s.by[pulls]) > 0 {
		<-s.by[pulls]
	}
	clear(s.waiting)
	s.stage.reconnected()
}

// shares answers the next JOIN_TOPIC.
func (s *queueStage) shares(own ...protocol.OwnedQueue) {
	s.t.Helper()
	s.p.answer(s.expect(joins, nil), protocol.OK, &protocol.JoinTopicAnswer{GroupVersion: 9, Queues: 8, Members: 2, Own: own})
}

// reassign sends the push QUEUES_CHANGED to the consumer, and answers its next join.
func (s *queueStage) reassign(own ...protocol.OwnedQueue) {
	s.t.Helper()
	s.p.push(protocol.OpQueuesChanged, protocol.OK, &protocol.QueuesChanged{Session: 77, Topic: "t"})
	s.shares(own...)
}

// pull is the newest PULL of a queue that was not answered.
func (s *queueStage) pull(queue int) (request, protocol.PullRequest) {
	s.t.Helper()
	for {
		synctest.Wait()
		for len(s.by[pulls]) > 0 {
			s.notePull(<-s.by[pulls])
		}
		if r, found := s.waiting[queue]; found {
			m := s.notePull(r)
			delete(s.waiting, queue)
			return r, m
		}
		s.notePull(s.expect(pulls, nil))
	}
}

func (s *queueStage) notePull(r request) (m protocol.PullRequest) {
	s.t.Helper()
	ok(s.t, m.Decode(r.body))
	s.waiting[int(m.Queue)] = r
	return m
}

// gives answers the next PULL of a queue with a message for each body, from the offset on that it asks for.
func (s *queueStage) gives(queue int, bodies ...string) protocol.PullRequest {
	s.t.Helper()
	r, m := s.pull(queue)
	s.p.answer(r, protocol.OK, pullAnswer(s.t, m.Offset, bodies...))
	return m
}

// committed answers the next COMMIT_OFFSET with OK, and tells what it says: offsets by queue.
func (s *queueStage) committed() map[int]uint64 {
	s.t.Helper()
	var m protocol.CommitOffsetRequest
	r := s.expect(commits, &m)
	offsets := map[int]uint64{}
	answer := new(protocol.CommitOffsetAnswer)
	for _, q := range m.Queues {
		offsets[int(q.Queue)] = q.Offset
		answer.Results = append(answer.Results, protocol.CommitResult{Offset: q.Offset})
	}
	s.p.answer(r, protocol.OK, answer)
	return offsets
}

// wantCommit answers the next COMMIT_OFFSET, which must be of one queue and offset.
func (s *queueStage) wantCommit(queue int, offset uint64) {
	s.t.Helper()
	if got := s.committed(); len(got) != 1 || got[queue] != offset {
		s.t.Errorf("committed %v, want queue %d, offset %d", got, queue, offset)
	}
}

// givenUp answers the next GIVE_UP_QUEUES, which must be of one queue.
func (s *queueStage) givenUp(queue uint16, claim uint64) {
	s.t.Helper()
	var m protocol.GiveUpQueuesRequest
	r := s.expect(giveUps, &m)
	if len(m.Queues) != 1 || m.Queues[0] != (protocol.ClaimedQueue{Queue: queue, Claim: claim}) {
		s.t.Errorf("got %+v", m)
	}
	s.p.answer(r, protocol.OK, nil)
}

// wantBegun is the message with which a handler begins, which must have the body given.
func (h *held) wantBegun(t *testing.T, body string) *Delivery {
	t.Helper()
	d := within(h.begun)
	<-h.ctx
	if got := text(d); got != body {
		t.Errorf("%q was begun, want %q", got, body)
	}
	return d
}

// idle fails if a handler has begun.
func (h *held) idle(t *testing.T) {
	t.Helper()
	synctest.Wait()
	if len(h.begun) > 0 {
		t.Errorf("%v was begun", <-h.begun)
	}
}
