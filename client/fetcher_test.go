package client

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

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
				if e.Cause == CauseUnseen {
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
