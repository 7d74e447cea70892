package client

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// popping begins n pops at once, each of which ends with an error of t.
func popping(t *testing.T, s *Session, n int, await time.Duration) (waits []func() error) {
	for range n {
		waits = append(waits, going(func() error {
			_, err := s.Pop(t.Context(), PopOptions{Topic: "t", Await: await})
			return err
		}))
	}
	return waits
}

// arrived are the requests that came until nothing more comes.
func (p *peer) arrived() (list []request) {
	synctest.Wait()
	for len(p.frames) > 0 {
		list = append(list, <-p.frames)
	}
	return list
}

func (p *peer) empty(t *testing.T, requests []request, waits []func() error) {
	t.Helper()
	for _, r := range requests {
		p.answer(r, protocol.Empty, &protocol.PopAnswer{})
	}
	for _, wait := range waits {
		ok(t, wait())
	}
}

// However many pops of a session wait for messages, one that does not wait goes at once.
func TestPopBesideWaitingPops(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Features = protocol.Features
		c, p := b.client(Options{})
		s := p.session(c)
		waits := popping(t, s, 250, time.Second)
		waiting := p.arrived()
		if len(waiting) != 240 {
			t.Errorf("%d pops wait at the broker", len(waiting))
		}
		used := map[uint8]bool{}
		for _, r := range waiting {
			var m protocol.PopRequest
			ok(t, m.Decode(r.body))
			if used[m.Slot] {
				t.Fatalf("slot %d is used twice", m.Slot)
			}
			used[m.Slot] = true
		}
		for range 3 {
			quick := popping(t, s, 16, 0)
			at := p.arrived()
			if len(at) != 16 {
				t.Fatalf("%d of 16 pops that do not wait came", len(at))
			}
			p.empty(t, at, quick)
		}
		p.empty(t, waiting, waits[:0])
		p.empty(t, p.arrived(), waits)
	})
}

// A session that never pops more than once at a time uses one slot.
func TestPopSlotsAreTakenOnUse(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Features = protocol.Features
		c, p := b.client(Options{})
		s := p.session(c)
		for i := range uint64(5) {
			wait := popping(t, s, 1, 0)
			var m protocol.PopRequest
			r := p.expect(protocol.OpPop, &m)
			if m.Slot != 0 || m.Sequence != i+1 {
				t.Errorf("got %+v", m)
			}
			p.empty(t, []request{r}, wait)
		}
	})
}

// A pop that waits for a slot ends with its context, or with the session.
func TestWaitForAPopSlotEnds(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		waits := popping(t, s, protocol.MaxPopSlotWide+1-quickSlots, time.Minute)
		waiting := p.arrived()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := s.Pop(ctx, PopOptions{Topic: "t", Await: time.Minute})
		wantErr(t, err, context.DeadlineExceeded)
		more := popping(t, s, 1, time.Minute)
		synctest.Wait()
		s.end(ErrSessionFenced)
		wantErr(t, more[0](), ErrSessionFenced)
		p.empty(t, waiting, waits)
	})
}

// A message as long as the credit goes beside pops that wait, and acks go beside it.
func TestLongSendBesideWaitingPops(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.CreditBytes = 4000
		c, p := b.client(Options{})
		s := p.session(c)
		waits := popping(t, s, 2, time.Second)
		waiting := p.arrived()
		send := going(func() error {
			_, err := c.Producer(ProducerOptions{Compression: CompressNone}).Send(t.Context(), &Message{Topic: "t", Body: body(3900)})
			return err
		})
		long := p.expect(protocol.OpSend, nil)
		list := going(func() error { _, err := c.ListTopics(t.Context()); return err })
		p.quiet() // that has to wait
		more := popping(t, s, 1, 0)
		settle := going(func() error { return s.Release(t.Context(), &Delivery{session: s, Receipt: body(80)}, 0) })
		var pop, change, listed int
		for _, r := range p.arrived() {
			switch r.Opcode {
			case protocol.OpPop:
				pop++
				p.answer(r, protocol.Empty, &protocol.PopAnswer{})
			case protocol.OpChangeInvisible:
				change++
				p.settled(r, protocol.SettleResult{})
			case protocol.OpListTopics:
				listed++
				p.answer(r, protocol.OK, &protocol.ListTopicsAnswer{})
			}
		}
		if pop != 1 || change != 1 || listed != 0 {
			t.Errorf("%d pops, %d changes, %d lists", pop, change, listed)
		}
		p.stored(long, 0)
		p.answer(p.expect(protocol.OpListTopics, nil), protocol.OK, &protocol.ListTopicsAnswer{})
		p.empty(t, waiting, waits)
		ok(t, send())
		ok(t, list())
		ok(t, more[0]())
		ok(t, settle())
	})
}
