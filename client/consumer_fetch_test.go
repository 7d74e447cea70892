package client

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client/internal/flow"
	"github.com/leasemq/leasemq/protocol"
)

// fullPop returns the bodies of an answer with as many messages as a pop can ask for.
func fullPop(prefix string) []string {
	bodies := make([]string, protocol.MaxPopMessages)
	for i := range bodies {
		bodies[i] = fmt.Sprint(prefix, i)
	}
	return bodies
}

// answerPop answers the pop r, even if it is not the oldest one.
func (s *stage) answerPop(r request, bodies []string) {
	s.t.Helper()
	later := s.by[pops]
	var waiting []request
	for len(later) > 0 {
		waiting = append(waiting, <-later)
	}
	later <- r
	s.give(bodies...)
	for _, r := range waiting {
		later <- r
	}
	synctest.Wait()
}

// withTwoPops runs a consumer with room for 1,002 messages, answers its first pop in full, and returns the two pops
// that follow.
func withTwoPops(t *testing.T, b *fakeBroker, h Handler) (s *stage, first, second request) {
	t.Helper()
	b.hello.Features = protocol.Features
	s = stageFor(t, b, ConsumerOptions{Workers: 2, Prefetch: 1000}).run(h)
	s.give(fullPop("a")...)
	var m1, m2 protocol.PopRequest
	first, second = s.expect(pops, &m1), s.expect(pops, &m2)
	if m1.AwaitMs != 0 || m2.AwaitMs != 0 || m1.Slot == m2.Slot {
		t.Fatalf("the pops must not wait, and need different slots: %+v and %+v", m1, m2)
	}
	s.quiet(pops)
	return s, first, second
}

func untilCancelled(ctx context.Context, _ *Delivery) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestTwoPopsShareThePrefetchLimit(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s, first, second := withTwoPops(t, b, untilCancelled)
		s.answerPop(first, fullPop("b"))
		s.quiet(pops)
		s.answerPop(second, fullPop("c"))
		if n, want := s.asked(20_000), 1002-3*protocol.MaxPopMessages; n != want {
			t.Errorf("the next pop asks for %d messages, want %d", n, want)
		}
	})
}

func TestAnswersToTwoPopsAreUsedInOrder(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		start, begun := make(chan struct{}), make(chan string, 1000)
		s, first, second := withTwoPops(t, b, func(ctx context.Context, d *Delivery) error {
			if text(d) == "a0" { // the other worker gets all remaining messages
				return untilCancelled(ctx, d)
			}
			<-start
			begun <- text(d)
			return nil
		})
		s.answerPop(second, fullPop("c"))
		s.answerPop(first, fullPop("b"))
		close(start)
		for _, want := range slices.Concat(fullPop("a")[1:], fullPop("b"), fullPop("c")) {
			if got := within(begun); got != want {
				t.Fatalf("the handler got %s, want %s", got, want)
			}
		}
	})
}

func TestConsumersThatSendOnePopAtATime(t *testing.T) {
	for _, x := range []struct {
		name     string
		o        ConsumerOptions
		byKey    bool
		messages int
	}{
		{"one worker", ConsumerOptions{Prefetch: 1000}, false, protocol.MaxPopMessages},
		{"key rules", ConsumerOptions{Workers: 1000, Prefetch: 1000}, true, protocol.MaxPopMessages},
		{"no prefetch", ConsumerOptions{Workers: 1000, Prefetch: -1}, false, protocol.MaxPopMessages},
		{"no backlog", ConsumerOptions{Workers: 2, Prefetch: 1000}, false, protocol.MaxPopMessages - 1},
	} {
		t.Run(x.name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				b.hello.Features = protocol.Features
				s := stageFor(t, b, x.o)
				s.byKey = x.byKey
				s.run(untilCancelled).give(fullPop("a")[:x.messages]...)
				var m protocol.PopRequest
				if s.expect(pops, &m); m.AwaitMs == 0 {
					t.Error("the pop does not wait")
				}
				s.quiet(pops)
			})
		})
	}
}

func TestShutdownReleasesTheMessagesOfBothPops(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s, first, second := withTwoPops(t, b, untilCancelled)
		s.answerPop(second, fullPop("c"))
		s.cancel()
		synctest.Wait()
		s.answerPop(first, fullPop("b"))
		var released []string
		for len(s.by[changes]) > 0 {
			var m protocol.ChangeInvisibleRequest
			r := s.expect(changes, &m)
			for _, e := range m.Entries {
				if e.Cause == protocol.CauseUnseen {
					released = append(released, name(e.Receipt))
				}
			}
			s.p.settled(r, make([]protocol.SettleResult, len(m.Entries))...)
			synctest.Wait()
		}
		want := slices.Concat(fullPop("a")[2:], fullPop("b"), fullPop("c"))
		if slices.Sort(released); !slices.Equal(released, slices.Sorted(slices.Values(want))) {
			t.Errorf("%d messages were released as unseen, want %d", len(released), len(want))
		}
	})
}

// The broker releases the leases of a lost answer at the next pop in the same slot. A waiting pop in one slot must not
// delay the pop in the other.
func TestTwoLostAnswersAreReportedAtOnce(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s, _, _ := withTwoPops(t, b, untilCancelled)
		var m1, m2 protocol.PopRequest
		s.p.answer(s.expect(pops, &m1), protocol.Empty, &protocol.PopAnswer{})
		s.expect(pops, &m2)
		if !m1.PreviousLost || !m2.PreviousLost || m1.Slot == m2.Slot || m1.AwaitMs != 0 {
			t.Errorf("the pops after the lost answers are %+v and %+v", m1, m2)
		}
		if took := time.Since(s.began); took > answerTimeout+time.Second {
			t.Errorf("the lost answers were reported after %v", took)
		}
	})
}

// timed runs a consumer whose handler takes as long as a body says, behind a name: "a 5ms". Bodies that were begun come
// out of the channel.
func timed(t *testing.T, b *fakeBroker, o ConsumerOptions, inFlight uint32) (*stage, chan string) {
	t.Helper()
	begun := make(chan string, 10_000)
	s := stageFor(t, b, o)
	s.inFlight = inFlight
	return s.run(func(_ context.Context, d *Delivery) error {
		name, length, _ := strings.Cut(text(d), " ")
		begun <- name
		took, err := time.ParseDuration(length)
		time.Sleep(took)
		return err
	}), begun
}

// asked is how many messages the next pop asks for. It gets none of them.
func (s *stage) asked(await uint32) int {
	s.t.Helper()
	var m protocol.PopRequest
	r := s.expect(pops, &m)
	if m.AwaitMs != await {
		s.t.Errorf("the pop waits for %d ms, want %d", m.AwaitMs, await)
	}
	s.p.answer(r, protocol.Empty, &protocol.PopAnswer{})
	return int(m.Max)
}

// During a backlog, a consumer prefetches as many messages as its handlers finish in 50 ms.
func TestConsumerTakesWorkAhead(t *testing.T) {
	for _, x := range []struct {
		name     string
		o        ConsumerOptions
		inFlight uint32
		length   string
		ahead    int
	}{
		{"quick jobs", ConsumerOptions{Workers: 2}, 10_000, "1ms", 100},
		{"several workers", ConsumerOptions{Workers: 4}, 10_000, "10ms", 20},
		{"no time at all", ConsumerOptions{Workers: 2}, 10_000, "0s", protocol.MaxPopMessages},
		{"slow jobs", ConsumerOptions{Workers: 2}, 10_000, "60ms", 0},
		{"one worker", ConsumerOptions{}, 10_000, "1ms", 50},
		{"a group of few leases", ConsumerOptions{Workers: 2}, 40, "1ms", 4},
		{"a group of very few", ConsumerOptions{Workers: 2}, 9, "1ms", 0},
		{"a broker that does not tell", ConsumerOptions{Workers: 2}, 0, "1ms", 0},
		{"nothing ahead", ConsumerOptions{Workers: 2, Prefetch: -1}, 10_000, "1ms", 0},
	} {
		t.Run(x.name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				b.hello.Features = protocol.Features
				s, _ := timed(t, b, x.o, x.inFlight)
				workers := max(x.o.Workers, 1)
				bodies := slices.Repeat([]string{"m " + x.length}, workers)
				synctest.Wait() // until the consumer knows the group's limit on losses
				s.give(bodies...)
				for n := 0; n < workers; {
					n += len(s.acked())
				}
				// The pop goes out when the first worker is free; others may be by then.
				got, most := s.asked(20_000), protocol.MaxPopMessages
				if got < min(x.ahead+1, most) || got > min(x.ahead+workers, most) {
					t.Errorf("a pop for %d messages, want %d ahead", got, x.ahead)
				}
				ok(t, s.stop())
			})
		})
	}
}

// Messages that wait behind an unusually long job are released, so that other consumers can take them.
func TestConsumerGivesBackWhatWaitsBehindALongJob(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s, begun := timed(t, b, ConsumerOptions{}, 10_000)
		s.give("a 1ms")
		s.acked()
		within(begun)
		at := time.Now()
		s.give("b 1ms", "long 10s", "c 1ms", "d 1ms")
		s.acked()
		r, m := s.changed(2)
		if took := time.Since(at); took != time.Millisecond+flow.PrefetchTime { // since the long job began
			t.Errorf("given back after %v", took)
		}
		for i, want := range []string{"c 1ms", "d 1ms"} {
			if x := m[i]; name(x.Receipt) != want || x.Cause != protocol.CauseUnseen || x.InvisibleMs != 0 {
				t.Errorf("got %+v", x)
			}
		}
		s.p.settled(r, protocol.SettleResult{}, protocol.SettleResult{})
		s.quiet(pops) // nothing more is taken while it runs
		s.acked()
		if got := s.asked(20_000); got != 1 {
			t.Errorf("a pop for %d messages right after a long job", got)
		}
		if got := s.stats(); got.Handled != 3 || got.Returned != 2 {
			t.Errorf("got %+v", got)
		}
		ok(t, s.stop())
	})
}

// A single worker also releases the messages of a pop that was in flight when it released earlier ones. It does not pop
// again until the broker has confirmed the release.
func TestOneWorkerGivesBackWhatComesBehind(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Features = protocol.Features
		s, _ := timed(t, b, ConsumerOptions{}, 10_000)
		s.give("a 1ms")
		s.acked()
		s.give(slices.Concat(slices.Repeat([]string{"b 1ms"}, 30), []string{"long 1s"}, slices.Repeat([]string{"c 1ms"}, 20))...)
		r, m := s.changed(20)
		if name(m[0].Receipt) != "c 1ms" {
			t.Errorf("given back: %+v", m[0])
		}
		for n := 0; n < 31; {
			n += len(s.acked())
		}
		s.give("d 1ms") // to the pop that has come while the worker was quick; the worker is free
		s.quiet(pops, acks)
		s.p.settled(r, make([]protocol.SettleResult, 20)...)
		if e := s.given(); name(e.Receipt) != "d 1ms" || e.Cause != protocol.CauseUnseen {
			t.Errorf("given back: %+v", e)
		}
		s.asked(20_000)
		if got := s.stats(); got.Handled != 32 || got.Returned != 21 {
			t.Errorf("got %+v", got)
		}
		ok(t, s.stop())
	})
}

// While all workers are busy a pop does not wait at the broker, and when it brings less than it asked for none follows.
func TestConsumerDoesNotWaitForMoreWhileBusy(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s, _ := timed(t, b, ConsumerOptions{Workers: 2}, 10_000)
		s.give("a 10ms")
		s.acked()
		// The first one is shorter, so that never two workers end at the same moment.
		s.give(append([]string{"b 5ms"}, slices.Repeat([]string{"b 10ms"}, 11)...)...)
		// All that it asked for came, so there may be more. Half of what may be ahead is handled by then.
		synctest.Wait()
		if got := s.asked(0); got != 5 {
			t.Errorf("a pop for %d messages", got)
		}
		for n := 0; n < 12; {
			n += len(s.acked())
		}
		if got := s.asked(20_000); got != 11 {
			t.Errorf("a pop for %d messages", got)
		}
		ok(t, s.stop())
	})
}

// A message that a free worker is about to start is not released, however long another worker's job takes.
func TestNothingIsGivenBackWhileAWorkerIsFree(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s, _ := timed(t, b, ConsumerOptions{Workers: 2}, 10_000)
		s.giveRows(func(r *protocol.LeaseRow) { r.RemainingMs = 3_600_000 }, "long 300s") // no renewal is due
		for range 200 {
			time.Sleep(time.Second)
			s.give("quick 1ms")
			synctest.Wait()
			s.quiet(changes)
			s.acked()
		}
		s.acked() // the long one
		if got := s.stats(); got.Handled != 201 || got.Returned != 0 {
			t.Errorf("got %+v", got)
		}
		ok(t, s.stop())
	})
}

// They ask as soon as the last message of the pop before has begun, however long it runs.
func TestOthersGoOnBesideALongJobByKey(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Features = protocol.Features
		s := stageFor(t, b, ConsumerOptions{Workers: 3})
		s.byKey = true
		s.run(func(context.Context, *Delivery) error {
			time.Sleep(5 * time.Second)
			return nil
		})
		if m := s.give("long"); m.Max != 3 {
			t.Errorf("a pop of %d for three workers", m.Max)
		}
		if n := s.asked(20_000); n != 2 || time.Since(s.began) > time.Second {
			t.Errorf("a pop of %d beside a job that runs, after %v", n, time.Since(s.began))
		}
		s.acked()
		ok(t, s.stop())
	})
}

func TestNothingIsTakenAheadOnceTheGroupMayHaveARate(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Features = protocol.Features
		s, _ := timed(t, b, ConsumerOptions{Workers: 2, Prefetch: 10}, 10_000)
		if n := s.asked(20_000); n != 12 {
			t.Errorf("a pop of %d for two workers and ten ahead", n)
		}
		s.p.push(protocol.OpGroupByKey, protocol.OK, &protocol.GroupByKey{Session: 77})
		if n := s.asked(20_000); n != 2 {
			t.Errorf("a pop of %d for two workers of a group with order, or limits, by key", n)
		}
	})
}
