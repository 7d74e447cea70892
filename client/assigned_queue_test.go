package client

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// comings notes what OnQueue and OnQueueGone are called with.
type comings struct {
	mu   sync.Mutex
	list []string
}

func (c *comings) options() AssignedOptions {
	note := func(what string, q OwnedQueue, lost error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.list = append(c.list, fmt.Sprintf("%s %d/%d %t", what, q.Queue, q.Claim, lost != nil))
	}
	return AssignedOptions{
		OnQueue:     func(q OwnedQueue) { note("took", q, nil) },
		OnQueueGone: func(q OwnedQueue, lost error) { note("gone", q, lost) },
	}
}

func (c *comings) want(t *testing.T, want ...string) {
	t.Helper()
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if fmt.Sprint(c.list) != fmt.Sprint(want) {
		t.Errorf("called for %v, want %v", c.list, want)
	}
	c.list = nil
}

// A queue that another consumer is to have is given up when its handler has returned and what is done is committed.
func TestAssignedMoveInTime(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h, c := newHeld(), new(comings)
		s := runAssigned(t, b, ConsumerOptions{Assigned: c.options()}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1}, protocol.OwnedQueue{Queue: 6, Claim: 2})
		synctest.Wait()
		c.list = nil
		s.gives(5, "a", "b", "c")
		h.wantBegun(t, "a")
		h.returns(nil)
		h.wantBegun(t, "b")
		s.wantCommit(5, 1)
		s.reassign(protocol.OwnedQueue{Queue: 5, Claim: 1, MoveMs: 30_000}, protocol.OwnedQueue{Queue: 6, Claim: 2})
		time.Sleep(20 * time.Second)
		s.quiet(giveUps, commits)
		c.want(t)
		at := time.Now()
		h.returns(nil)
		r := s.expect(commits, nil)
		c.want(t, "gone 5/1 false")
		s.quiet(giveUps)
		s.p.answer(r, protocol.OK, &protocol.CommitOffsetAnswer{Results: []protocol.CommitResult{{Offset: 2}}})
		s.givenUp(5, 1)
		if got := time.Since(at); got != 0 {
			t.Errorf("it took %v", got)
		}
		h.idle(t)
		s.shares(protocol.OwnedQueue{Queue: 6, Claim: 2})
		s.gives(6, "x")
		h.wantBegun(t, "x")
		h.returns(nil)
		// It comes back, and begins where the other one was.
		s.reassign(protocol.OwnedQueue{Queue: 6, Claim: 2}, protocol.OwnedQueue{Queue: 5, Claim: 9, Offset: 70})
		if m := s.gives(5, "y"); m.Offset != 70 || m.Claim != 9 {
			t.Errorf("got %+v", m)
		}
		if d := h.wantBegun(t, "y"); d.Token != 9 {
			t.Errorf("token %d", d.Token)
		}
		h.returns(nil)
		c.want(t, "took 5/9 false")
		if got := s.committed(); got[5] != 71 || got[6] != 1 {
			t.Errorf("committed %v", got)
		}
		ok(t, s.stop())
	})
}

// The handler is cancelled before the time is over, and what was done before is committed.
func TestAssignedMoveTakesTooLong(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h, c := newHeld(), new(comings)
		s := runAssigned(t, b, ConsumerOptions{Assigned: c.options()}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
		s.gives(5, "a", "b", "c")
		h.wantBegun(t, "a")
		h.returns(nil)
		h.wantBegun(t, "b")
		// This time the answer to a PULL says it.
		r, _ := s.pull(5)
		at := time.Now()
		s.p.answer(r, protocol.Empty, &protocol.PullAnswer{Next: 3, End: 3, MoveMs: 10_000})
		s.wantCommit(5, 1)
		cause := within(h.ended)
		wantErr(t, cause, ErrLeaseLost, ErrNotOwner)
		if got := time.Since(at); got != 9*time.Second {
			t.Errorf("cancelled after %v", got)
		}
		s.givenUp(5, 1)
		c.want(t, "took 5/1 false", "gone 5/1 false")
		if got := s.told(); len(got) != 2 || got[1].err != nil {
			t.Errorf("told of %v", got)
		} else if kind, _ := got[1].d.Outcome(); kind != OutcomeReturned {
			t.Errorf("outcome %v", kind)
		}
		s.shares()
		ok(t, s.stop())
	})
}

// A handler that does not return in time does not block the hand-over of its queue. If the same consumer gets the queue
// again, it continues there once the handler has returned.
func TestAssignedMoveWithADeafHandler(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h, c := newHeld(), new(comings)
		h.deaf = true
		s := runAssigned(t, b, ConsumerOptions{Assigned: c.options()}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
		s.gives(5, "a", "b")
		h.wantBegun(t, "a")
		s.reassign(protocol.OwnedQueue{Queue: 5, Claim: 1, MoveMs: 1000})
		within(h.ended)
		time.Sleep(time.Second)
		s.reassign() // it has moved
		s.reassign(protocol.OwnedQueue{Queue: 5, Claim: 3, Offset: 0})
		s.gives(5, "a", "b")
		h.idle(t)
		c.want(t, "took 5/1 false")
		h.returns(nil)
		h.wantBegun(t, "a")
		c.want(t, "gone 5/1 true", "took 5/3 false")
		s.quiet(commits) // what the first one has done does not count
		h.returns(nil)
		s.wantCommit(5, 1)
		h.wantBegun(t, "b")
		h.returns(nil)
		ok(t, s.stopped(5, 2))
	})
}

// A queue that is to move before anything was begun is given up at once.
func TestAssignedMoveBeforeTheFirstMessage(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := runAssigned(t, b, ConsumerOptions{}, newHeld().handle, protocol.OwnedQueue{Queue: 5, Claim: 1, MoveMs: 1000})
		s.givenUp(5, 1)
		s.quiet(pulls)
		ok(t, s.stop())
	})
}

// Whose queue was taken away, or whose group was reset, is cancelled at once. Nothing is committed, and the work begins
// where the new claim says.
func TestAssignedNotOwner(t *testing.T) {
	for _, by := range []protocol.Opcode{pulls, commits} {
		t.Run(by.String(), func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				h, c := newHeld(), new(comings)
				s := runAssigned(t, b, ConsumerOptions{Assigned: c.options()}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1, Offset: 50})
				s.gives(5, "a", "b", "c")
				h.wantBegun(t, "a")
				h.returns(nil)
				h.wantBegun(t, "b")
				if by == pulls {
					r, _ := s.pull(5)
					s.p.answer(r, protocol.NotOwner, &protocol.ErrorBody{Reason: protocol.ReasonReset})
				} else {
					s.p.answer(s.expect(commits, nil), protocol.OK, &protocol.CommitOffsetAnswer{
						Results: []protocol.CommitResult{{Status: protocol.NotOwner, Reason: protocol.ReasonReset}},
					})
				}
				at := time.Now()
				cause := within(h.ended)
				wantErr(t, cause, ErrLeaseLost, ErrNotOwner)
				if e, _ := errors.AsType[*StatusError](cause); e == nil || e.Reason != ReasonReset {
					t.Errorf("cause %v", cause)
				}
				if got := time.Since(at); got != 0 {
					t.Errorf("cancelled after %v", got)
				}
				s.shares(protocol.OwnedQueue{Queue: 5, Claim: 2, Offset: 20})
				s.wantTold(2, ErrNotOwner)
				if m := s.gives(5, "z"); m.Offset != 20 || m.Claim != 2 {
					t.Errorf("got %+v", m)
				}
				h.wantBegun(t, "z")
				c.want(t, "took 5/1 false", "gone 5/1 true", "took 5/2 false")
				time.Sleep(2 * time.Second)
				s.quiet(commits, giveUps)
				h.returns(nil)
				s.wantCommit(5, 21)
				ok(t, s.stop())
			})
		})
	}
}

// A topic that was deleted and recreated has new queues, so progress in the old ones cannot be committed.
func TestAssignedTopicMadeAnew(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := runAssigned(t, b, ConsumerOptions{}, func(context.Context, *Delivery) error { return nil }, protocol.OwnedQueue{Queue: 5, Claim: 1, Offset: 50})
		s.gives(5, "a")
		s.p.refuse(s.expect(commits, nil), protocol.NotOwner, "the session takes no part in the topic")
		s.shares(protocol.OwnedQueue{Queue: 5, Claim: 2})
		s.wantTold(1, ErrNotOwner)
		if m := s.gives(5, "b"); m.Offset != 0 || m.Claim != 2 {
			t.Errorf("got %+v", m)
		}
		s.wantCommit(5, 1)
		ok(t, s.stop())
	})
}

// Only the first join creates the topic. If the topic is deleted later, it stays deleted and the run ends.
func TestAssignedTopicDeleted(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := runAssigned(t, b, ConsumerOptions{Create: true}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
		s.gives(5, "a")
		h.wantBegun(t, "a")
		s.p.push(protocol.OpQueuesChanged, protocol.OK, &protocol.QueuesChanged{Session: 77, Topic: "t"})
		r := s.expect(joins, nil)
		if r.Flags&protocol.FlagCreate != 0 {
			t.Error("the topic is to be made again")
		}
		s.p.refuse(r, protocol.TopicNotFound, "the topic was deleted")
		h.returns(nil)
		s.wantCommit(5, 1)
		s.p.answer(s.expect(leaves, nil), protocol.OK, nil)
		wantErr(t, s.wait(), ErrTopicNotFound)
	})
}

// If a consumer gets its queue again under a new claim, the error does not say that another consumer has it.
func TestAssignedQueueByANewClaim(t *testing.T) {
	for want, own := range map[string][]protocol.OwnedQueue{
		"the queue has a new claim": {{Queue: 5, Claim: 2}}, "the queue is no longer assigned to this consumer": nil,
	} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			var l logged
			s := runAssigned(t, b, ConsumerOptions{Logger: l.logger()}, newHeld().handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
			s.reassign(own...)
			synctest.Wait()
			if lines := l.of("queue lost"); len(lines) != 1 || !strings.Contains(fmt.Sprint(lines[0]), want) {
				t.Errorf("the log has %v, want %q", lines, want)
			}
			ok(t, s.stop())
		})
	}
}

// wantTold fails unless OnSettled was called for n messages since the last check, each time with err.
func (s *queueStage) wantTold(n int, err error) {
	s.t.Helper()
	list := s.told()
	if len(list) != n {
		s.t.Errorf("told of %v, want %d", list, n)
	}
	for _, x := range list {
		wantErr(s.t, x.err, err)
	}
}

// stopped is stop, with a last commit.
func (s *queueStage) stopped(queue int, offset uint64) error {
	s.t.Helper()
	s.cancel()
	s.wantCommit(queue, offset)
	return s.stop()
}

// When the session is over, so is the work in it, and nothing of it is committed. The next session begins where its
// claims say.
func TestAssignedLostSession(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h, c := newHeld(), new(comings)
		s := runAssigned(t, b, ConsumerOptions{Assigned: c.options()}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
		s.gives(5, "a", "b", "c")
		h.wantBegun(t, "a")
		h.returns(nil)
		h.wantBegun(t, "b")
		s.p.push(protocol.OpSessionEnded, protocol.OK, &protocol.SessionEnded{Session: 77, Reason: protocol.ReasonSessionExpired})
		wantErr(t, within(h.ended), ErrSessionLost, ErrSessionNotFound)
		s.wantTold(2, ErrSessionLost)
		if m := s.register(78); m.Previous != 77 {
			t.Errorf("got %+v", m)
		}
		s.shares(protocol.OwnedQueue{Queue: 5, Claim: 2})
		s.gives(5, "a")
		h.wantBegun(t, "a")
		c.want(t, "took 5/1 false", "gone 5/1 true", "took 5/2 false")
		h.returns(nil)
		var m protocol.CommitOffsetRequest
		r := s.expect(commits, &m)
		if m.Session != 78 || len(m.Queues) != 1 || m.Queues[0] != (protocol.QueueOffset{Queue: 5, Claim: 2, Offset: 1}) {
			t.Errorf("got %+v", m)
		}
		s.p.answer(r, protocol.OK, &protocol.CommitOffsetAnswer{Results: make([]protocol.CommitResult, 1)})
		ok(t, s.stop())
	})
}

// Another registration of the consumer id ends the run.
func TestAssignedFenced(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := runAssigned(t, b, ConsumerOptions{}, newHeld().handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
		s.p.push(protocol.OpSessionEnded, protocol.OK, &protocol.SessionEnded{Session: 77, Reason: protocol.ReasonSessionFenced})
		wantErr(t, s.wait(), ErrSessionFenced)
	})
}

// In silence others may get the queues, so handlers end before, and go on when the session turns out to live.
func TestAssignedSilentSession(t *testing.T) {
	for _, rule := range []OutageRule{ContinueWhileDown, ContinueInOutage} {
		t.Run(fmt.Sprint(rule), func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				h := newHeld()
				s := runAssigned(t, b, ConsumerOptions{OnOutage: rule}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
				s.gives(5, "a", "b")
				h.wantBegun(t, "a")
				s.setMute(true)
				at := time.Now()
				beat := s.expect(protocol.OpHeartbeat, nil)
				for range 12 { // something else is answered, so that the connection lives on
					time.Sleep(time.Second)
					s.p.push(protocol.Opcode(0x8e), protocol.OK, nil)
				}
				synctest.Wait()
				if cancelled := len(h.ended) > 0; cancelled != (rule == ContinueWhileDown) {
					t.Errorf("cancelled %t", cancelled)
				}
				if rule == ContinueInOutage {
					h.returns(nil)
				} else {
					wantErr(t, <-h.ended, ErrSessionLost)
				}
				h.idle(t)
				s.setMute(false)
				s.p.answer(beat, protocol.OK, &protocol.HeartbeatAnswer{GroupVersion: 9})
				want := "a"
				if rule == ContinueInOutage {
					want = "b"
				}
				d := h.wantBegun(t, want)
				if d.Failures != 0 || time.Since(at) > 20*time.Second {
					t.Errorf("%d failures, after %v", d.Failures, time.Since(at))
				}
				h.returns(context.Canceled)
				h.wantBegun(t, want)
				s.cancel()
				h.returns(nil)
				s.committed()
				if rule == ContinueInOutage {
					select {
					case r := <-s.by[commits]:
						s.p.answer(r, protocol.OK, &protocol.CommitOffsetAnswer{Results: make([]protocol.CommitResult, 1)})
					case r := <-s.by[leaves]:
						s.by[leaves] <- r
					}
				}
				ok(t, s.stop())
			})
		})
	}
}

// The broker's shutdown is logged once, when the connection ends, and not for each queue.
func TestAssignedBrokerStops(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		var l logged
		s := runAssigned(t, b, ConsumerOptions{Logger: l.logger()}, newHeld().handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
		r, _ := s.pull(5)
		s.p.refuse(r, protocol.Draining, "the broker is stopping")
		s.pull(5) // it asks again
		if lines := l.of("cannot read a queue"); len(lines) > 0 {
			t.Errorf("the log has %v", lines)
		}
		ok(t, s.stop())
	})
}

// While the broker is down handlers go on, and what they have done is committed when it is there again.
func TestAssignedBrokerRestart(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := runAssigned(t, b, ConsumerOptions{}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
		s.gives(5, "a", "b", "c")
		h.wantBegun(t, "a")
		b.set(func() { b.refuse = errRefused })
		s.p.close()
		time.Sleep(time.Minute)
		h.returns(nil)
		h.wantBegun(t, "b")
		time.Sleep(time.Minute)
		if len(h.ended) > 0 {
			t.Fatalf("cancelled: %v", <-h.ended)
		}
		b.set(func() { b.refuse = nil })
		s.reconnected()
		s.wantCommit(5, 1)
		h.returns(nil)
		h.wantBegun(t, "c")
		h.returns(nil)
		s.wantCommit(5, 3)
		for len(h.begun) == 0 { // the client may have given up a PULL that was made while the broker was down
			if m := s.gives(5, "d"); m.Offset != 3 || m.Claim != 1 {
				t.Errorf("got %+v", m)
			}
			synctest.Wait()
		}
		h.wantBegun(t, "d")
		h.returns(nil)
		ok(t, s.stopped(5, 4))
	})
}

// A heartbeat tells that a handler hangs, or since when it was heard of: the broker can't know, since there is no
// lease.
func TestAssignedHeartbeatsTellOfTheWork(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := runAssigned(t, b, ConsumerOptions{}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
		s.setMute(true)
		s.gives(5, "a")
		d := h.wantBegun(t, "a")
		beat := func(held, progressMs uint32) {
			t.Helper()
			var m protocol.HeartbeatRequest
			r := s.expect(protocol.OpHeartbeat, &m)
			if m.Held != held || m.ProgressMs != progressMs {
				t.Errorf("%d held, progress %d ms ago; want %d, %d", m.Held, m.ProgressMs, held, progressMs)
			}
			s.p.answer(r, protocol.OK, &protocol.HeartbeatAnswer{GroupVersion: 9})
		}
		beat(1, 3000)
		beat(1, 6000)
		time.Sleep(time.Second)
		d.Progress("half")
		beat(1, 2000)
		h.returns(nil)
		s.wantCommit(5, 1)
		beat(0, 0)
		ok(t, s.stop())
	})
}
