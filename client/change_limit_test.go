package client

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Extend leaves a lease alone that lasts longer; ChangeInvisible shortens it.
func TestExtendDoesNotShorten(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		d := p.popped(s, messageRecord(t, 0, codec.Message{})).Deliveries[0] // for 30 s
		time.Sleep(time.Second)
		for i, x := range []struct {
			extend func() error
			want   uint32
		}{
			{func() error { return s.Extend(t.Context(), d, 10*time.Second) }, 29_000},
			{func() error { return s.Extend(t.Context(), d, time.Minute) }, 60_000},
			{func() error { return s.Extend(t.Context(), d, time.Minute-time.Millisecond) }, 60_000},
			{func() error {
				_, err := s.ChangeInvisible(t.Context(), []Change{{Delivery: d, Cause: CauseRenew, Invisible: 10 * time.Second}})
				return err
			}, 10_000},
			{func() error { return s.Extend(t.Context(), d, 0) }, 0},
		} {
			wait := going(x.extend)
			var m protocol.ChangeInvisibleRequest
			r := p.expect(protocol.OpChangeInvisible, &m)
			if e := m.Entries[0]; e.InvisibleMs != x.want || e.Cause != CauseRenew {
				t.Errorf("%d: got %+v, want %d ms", i, e, x.want)
			}
			p.settled(r, protocol.SettleResult{RemainingMs: m.Entries[0].InvisibleMs})
			ok(t, wait())
		}
	})
}

// What a message can be invisible for at least is what shorter times become, in every call.
func TestShortInvisibleTimesAreRoundedUp(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		for _, call := range []func(d *Delivery) error{
			func(d *Delivery) error { return s.Release(t.Context(), d, time.Millisecond) },
			func(d *Delivery) error { return s.Release(t.Context(), d, 9*time.Millisecond) },
			func(d *Delivery) error {
				_, err := s.ChangeInvisible(t.Context(), []Change{{Delivery: d, Cause: CauseFailed, Invisible: time.Nanosecond}})
				return err
			},
		} {
			d := p.popped(s, messageRecord(t, 0, codec.Message{})).Deliveries[0]
			wait := going(func() error { return call(d) })
			var m protocol.ChangeInvisibleRequest
			r := p.expect(protocol.OpChangeInvisible, &m)
			if got := m.Entries[0].InvisibleMs; got != protocol.MinInvisibleMs {
				t.Errorf("got %d ms", got)
			}
			p.settled(r, protocol.SettleResult{})
			ok(t, wait())
		}
		wait := going(func() error {
			_, err := s.Pop(t.Context(), PopOptions{Topic: "t", Invisible: time.Millisecond})
			return err
		})
		var m protocol.PopRequest
		r := p.expect(protocol.OpPop, &m)
		if m.InvisibleMs != protocol.MinInvisibleMs {
			t.Errorf("a pop of %d ms", m.InvisibleMs)
		}
		p.answer(r, protocol.Empty, &protocol.PopAnswer{})
		ok(t, wait())
	})
}

// A refusal that carries a limit prints it.
func TestRefusalsNameTheLimit(t *testing.T) {
	for _, x := range []struct {
		err  StatusError
		want string
	}{
		{StatusError{Status: protocol.LimitExceeded, Message: "topics", Detail: 10_000}, "topics, limit 10000"},
		{StatusError{Status: protocol.TooLarge, Message: "frame of 9 bytes, limit 8", Detail: 8}, "frame of 9 bytes, limit 8"},
		{StatusError{Status: protocol.SessionNotFound, Reason: protocol.ReasonSessionExpired, Message: "the session has ended", Detail: 1500}, "the session has ended, 1.5s ago"},
		{StatusError{Status: protocol.Invalid, Message: "expected another number", Detail: 7}, "expected another number (7)"},
	} {
		if got := x.err.Error(); !strings.HasSuffix(got, ": "+x.want) {
			t.Errorf("got %q, want %q", got, x.want)
		}
	}
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		for _, x := range []struct {
			result protocol.SettleResult
			is     error
			want   string
		}{
			{protocol.SettleResult{Status: protocol.Invalid, BudgetMs: 3_600_000}, ErrInvalid, "the group's longest invisible time is 1h0m0s"},
			{protocol.SettleResult{Status: protocol.RenewLimit}, ErrRenewLimit, "the group allows no more renewals of this lease"},
			{protocol.SettleResult{Status: protocol.RenewLimit, RenewalsLeft: 2, BudgetMs: 5000}, ErrRenewLimit, "the group lets this lease be extended by 5s more"},
		} {
			d := p.popped(s, messageRecord(t, 0, codec.Message{})).Deliveries[0]
			wait := going(func() error { return s.Extend(t.Context(), d, 3*time.Hour) })
			p.settled(p.expect(protocol.OpChangeInvisible, nil), x.result)
			err := wait()
			if wantErr(t, err, x.is); !strings.HasSuffix(err.Error(), x.want) {
				t.Errorf("got %q, want %q", err, x.want)
			}
		}
	})
}

// A postponement that the group's rules cut is logged with the limit.
func TestPostponedForTooLong(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		var l logged
		s := stageFor(t, b, ConsumerOptions{Logger: l.logger()}).run(func(context.Context, *Delivery) error { return ErrPostpone(24 * time.Hour) })
		s.give("m")
		if got := s.given(); got.Cause != CausePostponed || milliseconds(got.InvisibleMs) != 6*time.Hour {
			t.Errorf("got %+v", got)
		}
		synctest.Wait()
		lines := l.of("a postponement was shortened")
		if len(lines) != 1 || lines[0]["error"] != "postponed by 24h0m0s, but the group's longest invisible time is 6h0m0s" {
			t.Errorf("got %v", l.lines)
		}
		ok(t, s.stop())
	})
}
