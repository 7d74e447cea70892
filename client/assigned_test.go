package client

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A message that fails is handed out again, later each time, before the next one of its queue. Another queue goes on,
// and nothing is committed that is not done.
func TestAssignedOrderOverFailures(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		var l logged
		h := newHeld()
		s := runAssigned(t, b, ConsumerOptions{Logger: l.logger()}, func(ctx context.Context, d *Delivery) error {
			if d.Queue != 5 { // what messageRecord says
				t.Errorf("queue %d", d.Queue)
			}
			return h.handle(ctx, d)
		}, protocol.OwnedQueue{Queue: 5, Claim: 40, Offset: 100})
		if m := s.gives(5, "a", "b"); m.Offset != 100 || m.Claim != 40 || m.Session != 77 || m.AwaitMs != 20_000 || m.Max != 256 {
			t.Errorf("got %+v", m)
		}
		for i, wait := range []time.Duration{0, 1, 2, 4, 8, 16, 32, 60, 60} {
			at := time.Now()
			d := h.wantBegun(t, "a")
			if got := time.Since(at); got != wait*time.Second {
				t.Errorf("attempt %d after %v, want %v s", i+1, got, int(wait))
			}
			if d.Attempt != i+1 || d.Failures != i || d.Token != 40 || d.Offset != 100 || d.Group() != "g" {
				t.Errorf("got %v, %d failures", d, d.Failures)
			}
			h.returns(errors.New("no luck"))
		}
		h.wantBegun(t, "a")
		s.quiet(commits)
		h.returns(nil)
		h.wantBegun(t, "b")
		s.wantCommit(5, 101)
		h.returns(nil)
		s.wantCommit(5, 102)
		if n := len(l.of("a handler failed")); n != 9 {
			t.Errorf("%d of 9 failures in the log", n)
		}
		if got := s.stats(); got.Failed != 9 || got.Acked != 2 || got.Popped != 2 || got.Handled != 11 {
			t.Errorf("got %+v", got)
		}
		ok(t, s.stop())
	})
}

func TestAssignedOutcomes(t *testing.T) {
	for _, x := range []struct {
		name   string
		first  func() error  // of the first call for the first message
		again  time.Duration // after which it is called again; below 0: it is not
		kind   Outcome
		count  func(ConsumerStats) uint64
		logged string
	}{
		{"nil", func() error { return nil }, -1, OutcomeAcked, func(c ConsumerStats) uint64 { return c.Acked - 1 }, ""},
		{"duplicate", func() error { return ErrDuplicate }, -1, OutcomeDuplicate, func(c ConsumerStats) uint64 { return c.Duplicates }, ""},
		{"rejected", func() error { return fmt.Errorf("x: %w", ErrReject("bad")) }, -1, OutcomeRejected,
			func(c ConsumerStats) uint64 { return c.Rejected }, "a handler rejected a message: the group does not get it again"},
		{"postponed", func() error { return ErrPostpone(time.Hour) }, time.Hour, OutcomePostponed, func(c ConsumerStats) uint64 { return c.Postponed }, ""},
		{"postponed into the past", func() error { return ErrPostpone(-1) }, 10 * time.Millisecond, OutcomePostponed, func(c ConsumerStats) uint64 { return c.Postponed }, ""},
		{"panic", func() error { panic("oh") }, time.Second, OutcomeFailed, func(c ConsumerStats) uint64 { return c.Panics }, "panic in a handler"},
		{"goexit", func() error { runtime.Goexit(); return nil }, time.Second, OutcomeFailed, func(c ConsumerStats) uint64 { return c.Failed }, "a handler failed"},
	} {
		t.Run(x.name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				var l logged
				var calls []string
				var at []time.Time
				s := runAssigned(t, b, ConsumerOptions{Logger: l.logger()}, func(_ context.Context, d *Delivery) error {
					calls, at = append(calls, text(d)), append(at, time.Now())
					if len(calls) == 1 {
						return x.first()
					}
					return nil
				}, protocol.OwnedQueue{Queue: 5, Claim: 1})
				s.gives(5, "a", "b")
				s.wantCommit(5, 2)
				want := []string{"a", "b"}
				if x.again >= 0 {
					want = []string{"a", "a", "b"}
				}
				if !slices.Equal(calls, want) || x.again >= 0 && at[1].Sub(at[0]) != x.again {
					t.Errorf("called for %v at %v", calls, at)
				}
				list := s.told()
				if len(list) != len(want) {
					t.Fatalf("OnSettled was called for %v", list)
				}
				if kind, _ := list[0].d.Outcome(); kind != x.kind || list[0].err != nil {
					t.Errorf("outcome %v, %v", kind, list[0].err)
				}
				if n := x.count(s.stats()); n != 1 {
					t.Errorf("counted %d", n)
				}
				if x.logged != "" && len(l.of(x.logged)) != 1 {
					t.Errorf("the log has %v", l.lines)
				}
				ok(t, s.stop())
			})
		})
	}
}

// What is done in all queues is committed in one call, once in the interval, and told of after it.
func TestAssignedCommitsTogether(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := runAssigned(t, b, ConsumerOptions{}, func(context.Context, *Delivery) error { return nil },
			protocol.OwnedQueue{Queue: 1, Claim: 1}, protocol.OwnedQueue{Queue: 2, Claim: 2, Offset: 50}, protocol.OwnedQueue{Queue: 3, Claim: 3})
		at := time.Now()
		s.gives(1, "a", "b")
		s.gives(2, "c")
		var m protocol.CommitOffsetRequest
		r := s.expect(commits, &m)
		if got := time.Since(at); got != time.Second {
			t.Errorf("committed after %v", got)
		}
		if len(m.Queues) != 2 || !slices.Contains(m.Queues, protocol.QueueOffset{Queue: 1, Claim: 1, Offset: 2}) ||
			!slices.Contains(m.Queues, protocol.QueueOffset{Queue: 2, Claim: 2, Offset: 51}) {
			t.Errorf("got %+v", m)
		}
		if got := s.told(); len(got) != 0 {
			t.Errorf("told of %v before the broker has it", got)
		}
		s.p.answer(r, protocol.OK, &protocol.CommitOffsetAnswer{Results: make([]protocol.CommitResult, 2)})
		if got := s.told(); len(got) != 3 {
			t.Errorf("told of %v", got)
		}
		time.Sleep(10 * time.Second)
		s.quiet(commits) // there is nothing new
		// Messages that are not for the group's tags are passed, too.
		r, _ = s.pull(3)
		s.p.answer(r, protocol.Empty, &protocol.PullAnswer{Next: 30, End: 30})
		s.wantCommit(3, 30)
		ok(t, s.stop())
	})
}

// With CommitEvery 1 the next message begins when the one before is committed; with more, so many are ahead at most.
func TestAssignedCommitEvery(t *testing.T) {
	for _, every := range []int{1, 3} {
		t.Run(fmt.Sprint(every), func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				handled := make(chan string, 100)
				s := runAssigned(t, b, ConsumerOptions{Assigned: AssignedOptions{CommitEvery: every, CommitInterval: time.Hour}},
					func(_ context.Context, d *Delivery) error { handled <- text(d); return nil }, protocol.OwnedQueue{Queue: 5, Claim: 1})
				at := time.Now()
				s.gives(5, strings.Split("abcdefghij", "")...)
				for committed := 0; committed < 10; {
					synctest.Wait()
					if n := len(handled); n > committed+every {
						t.Fatalf("%d handled, %d committed", n, committed)
					}
					offset := int(s.committed()[5])
					if offset <= committed || offset > len(handled) {
						t.Fatalf("committed %d after %d, %d were handled", offset, committed, len(handled))
					}
					committed = offset
				}
				if got := time.Since(at); got > 0 {
					t.Errorf("it took %v", got)
				}
				ok(t, s.stop())
			})
		})
	}
}

// A commit that is not answered is made again, and later work goes with it.
func TestAssignedCommitIsRepeated(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := runAssigned(t, b, ConsumerOptions{}, func(context.Context, *Delivery) error { return nil }, protocol.OwnedQueue{Queue: 5, Claim: 1})
		s.gives(5, "a")
		s.p.refuse(s.expect(commits, nil), protocol.StoreFull, "full")
		s.gives(5, "b")
		r := s.expect(commits, nil)
		s.gives(5, "c") // r is not answered
		s.wantCommit(5, 3)
		s.p.answer(r, protocol.OK, &protocol.CommitOffsetAnswer{Results: make([]protocol.CommitResult, 1)})
		if got := s.told(); len(got) != 3 || got[0].err != nil {
			t.Errorf("told of %v", got)
		}
		ok(t, s.stop())
	})
}

// Messages are read ahead as far as there is room.
func TestAssignedReadAhead(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := runAssigned(t, b, ConsumerOptions{Assigned: AssignedOptions{ReadAhead: 4}}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
		if m := s.gives(5, "a", "b"); m.Max != 4 {
			t.Errorf("got %+v", m)
		}
		if m := s.gives(5, "c", "d"); m.Max != 2 || m.Offset != 2 {
			t.Errorf("got %+v", m)
		}
		h.wantBegun(t, "a")
		s.quiet(pulls)
		h.returns(nil)
		h.wantBegun(t, "b")
		s.quiet(pulls)
		h.returns(nil)
		h.wantBegun(t, "c")
		if m := s.gives(5); m.Max != 2 || m.Offset != 4 {
			t.Errorf("got %+v", m)
		}
		s.cancel()
		h.returns(nil)
		s.wantCommit(5, 3)
		ok(t, s.stop())
	})
}

// An answer that was damaged on its way is asked for again; what the broker cannot read it passes.
func TestAssignedDamage(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		var l logged
		var got []string
		s := runAssigned(t, b, ConsumerOptions{Logger: l.logger()}, func(_ context.Context, d *Delivery) error {
			got = append(got, text(d))
			return nil
		}, protocol.OwnedQueue{Queue: 5, Claim: 1, Offset: 7})
		r, m := s.pull(5)
		a := pullAnswer(t, m.Offset, "a", "b", "c")
		a.Records[a.Rows[1].Offset+a.Rows[1].Length-1] ^= 1
		s.p.answer(r, protocol.OK, a)
		r, m = s.pull(5)
		if m.Offset != 8 {
			t.Errorf("got %+v", m)
		}
		a = pullAnswer(t, 9, "c")
		a.Damaged = 1
		s.p.answer(r, protocol.OK, a)
		s.wantCommit(5, 10)
		if !slices.Equal(got, []string{"a", "c"}) {
			t.Errorf("handled %v", got)
		}
		if len(l.of("skipped messages because the broker's log is damaged")) != 1 || len(l.of("cannot read a queue")) != 1 {
			t.Errorf("the log has %v", l.lines)
		}
		ok(t, s.stop())
	})
}

// A handler without progress is cancelled, and called again.
func TestAssignedProgress(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := runAssigned(t, b, ConsumerOptions{ProgressTimeout: time.Minute}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
		time.Sleep(20 * time.Second)
		at := time.Now()
		s.gives(5, "a")
		d := h.wantBegun(t, "a")
		time.Sleep(50 * time.Second)
		d.Progress("half")
		cause := within(h.ended)
		wantErr(t, cause, ErrStalled)
		if got := time.Since(at); got != 110*time.Second || !strings.Contains(cause.Error(), "half") {
			t.Errorf("after %v: %v", got, cause)
		}
		d = h.wantBegun(t, "a")
		if d.Failures != 1 {
			t.Errorf("%d failures", d.Failures)
		}
		h.returns(nil)
		s.wantCommit(5, 1)
		ok(t, s.stop())
	})
}

// What is for leases says that there is none.
func TestAssignedHasNoLease(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := runAssigned(t, b, ConsumerOptions{}, func(ctx context.Context, d *Delivery) error {
			wantErr(t, d.SaveCheckpoint(ctx, []byte("x")), ErrNotLeased)
			_, err := d.Attempts(ctx)
			wantErr(t, err, ErrNotLeased)
			wantErr(t, d.session.Extend(ctx, d, time.Minute), ErrInvalid)
			_, err = d.session.Ack(ctx, d)
			wantErr(t, err, ErrInvalid)
			if !d.Deadline().IsZero() || d.RenewalsLeft() != 0 || d.Budget() != 0 || d.Receipt != nil {
				t.Errorf("a lease until %v", d.Deadline())
			}
			return nil
		}, protocol.OwnedQueue{Queue: 5, Claim: 1})
		s.gives(5, "a")
		s.wantCommit(5, 1)
		ok(t, s.stop())
	})
}

// A group that works in the other way ends the run, with a hint.
func TestAssignedGroupMode(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := &queueStage{stageFor(t, b, ConsumerOptions{}), nil}
		s.starts(func(ctx context.Context) error {
			return s.k.RunAssigned(ctx, func(context.Context, *Delivery) error { return nil })
		})
		s.register(77)
		s.p.refuse(s.expect(joins, nil), protocol.GroupModeConflict, "g")
		s.p.answer(s.expect(leaves, nil), protocol.OK, nil)
		err := s.wait()
		wantErr(t, err, ErrGroupMode)
		if !strings.Contains(err.Error(), "leasemq group update g --assigned") {
			t.Error(err)
		}

		s.starts(func(ctx context.Context) error {
			return s.k.Run(ctx, func(context.Context, *Delivery) error { return nil })
		})
		s.register(78)
		s.p.refuse(s.expect(pops, nil), protocol.GroupModeConflict, "g")
		s.p.answer(s.expect(leaves, nil), protocol.OK, nil)
		err = s.wait()
		wantErr(t, err, ErrGroupMode)
		if !strings.Contains(err.Error(), "RunAssigned") {
			t.Error(err)
		}
	})
}

// Create makes the group that the run needs.
func TestAssignedCreate(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Features = protocol.Features
		s := &queueStage{stageFor(t, b, ConsumerOptions{Create: true}), nil}
		s.starts(func(ctx context.Context) error {
			return s.k.RunAssigned(ctx, func(context.Context, *Delivery) error { return nil })
		})
		r := s.expect(sessions, nil)
		if r.Flags != 0 {
			t.Error("the broker is to make a group of its own rules")
		}
		s.p.refuse(r, protocol.GroupNotFound, "g")
		var m protocol.GroupRequest
		s.p.answer(s.expect(protocol.OpCreateGroup, &m), protocol.OK, nil)
		if m.Name != "g" || !m.Rules.Assigned {
			t.Errorf("got %+v", m)
		}
		s.register(77)
		if r := s.expect(joins, nil); r.Flags != protocol.FlagCreate {
			t.Errorf("flags %d", r.Flags)
		}
		ok(t, s.stop())
	})
}

// A run that ends begins nothing more, lets the handlers finish, commits what they have done, and then leaves.
func TestAssignedStop(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h, c := newHeld(), new(comings)
		s := runAssigned(t, b, ConsumerOptions{Assigned: c.options()}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1}, protocol.OwnedQueue{Queue: 6, Claim: 2})
		s.gives(5, "a", "b")
		h.wantBegun(t, "a")
		s.pull(5)
		s.pull(6)
		s.cancel()
		time.Sleep(15 * time.Second)
		s.quiet(pulls, commits, leaves, giveUps)
		h.returns(nil)
		r := s.expect(commits, nil)
		s.quiet(leaves)
		s.p.answer(r, protocol.OK, &protocol.CommitOffsetAnswer{Results: make([]protocol.CommitResult, 1)})
		ok(t, s.stop())
		h.idle(t)
		if got := s.told(); len(got) != 1 || got[0].err != nil {
			t.Errorf("told of %v", got)
		}
		if len(c.list) != 4 {
			t.Errorf("called for %v", c.list)
		}
	})
}

// Handlers that take longer than FinishWithin are cancelled; what a hung one returns later does not count.
func TestAssignedStopTakesTooLong(t *testing.T) {
	for _, deaf := range []bool{false, true} {
		t.Run(map[bool]string{false: "cancelled", true: "hung"}[deaf], func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				h, c := newHeld(), new(comings)
				h.deaf = deaf
				s := runAssigned(t, b, ConsumerOptions{FinishWithin: 3 * time.Second, StopWithin: time.Second, Assigned: c.options()}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
				s.gives(5, "a", "b")
				h.wantBegun(t, "a")
				h.returns(nil)
				h.wantBegun(t, "b")
				s.wantCommit(5, 1)
				at := time.Now()
				s.cancel()
				wantErr(t, within(h.ended), ErrShutdown)
				if got := time.Since(at); got != 3*time.Second {
					t.Errorf("cancelled after %v", got)
				}
				s.p.answer(s.expect(leaves, nil), protocol.OK, nil)
				err := s.wait()
				hung, _ := errors.AsType[*HungError](err)
				switch {
				case !deaf:
					ok(t, err)
					c.want(t, "took 5/1 false", "gone 5/1 false")
				case hung == nil || len(hung.Handlers) != 1 || hung.Handlers[0].Offset != 1 || hung.Handlers[0].Token != 1:
					t.Errorf("got %v", err)
				default:
					h.returns(nil)
					c.want(t, "took 5/1 false") // nothing is called when the run has ended
				}
				if got := s.stats(); got.Acked != 1 {
					t.Errorf("got %+v", got)
				}
				s.quiet(commits)
			})
		})
	}
}

// The end of the run does not wait for a broker that is not there.
func TestAssignedStopWithoutABroker(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := runAssigned(t, b, ConsumerOptions{}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
		s.gives(5, "a")
		h.wantBegun(t, "a")
		b.set(func() { b.refuse = errRefused })
		s.p.close()
		h.returns(nil)
		at := time.Now()
		s.cancel()
		if s.wait() == nil {
			t.Error("no error")
		}
		if got := time.Since(at); got > settleWithin+leaveWithin {
			t.Errorf("it took %v", got)
		}
		if got := s.told(); len(got) != 1 || got[0].err == nil {
			t.Errorf("told of %v", got)
		}
	})
}
