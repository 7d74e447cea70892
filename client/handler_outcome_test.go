package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/leasemq/protocol"
)

// A handler that returns ErrReject, wrapped or not, has its message made a dead letter, whatever became of its context.
func TestRejectedMessage(t *testing.T) {
	for name, x := range map[string]struct {
		err  error
		text string
	}{
		"alone":   {ErrReject("no such account"), "no such account"},
		"empty":   {ErrReject(""), "rejected"},
		"wrapped": {fmt.Errorf("order 7: %w", ErrReject("no such account")), "order 7: no such account"},
		"joined":  {errors.Join(errors.New("a"), ErrReject("b")), "a b"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				b.hello.Features = protocol.Features
				var l logged
				s := stageFor(t, b, ConsumerOptions{Logger: l.logger()}).run(func(context.Context, *Delivery) error { return x.err })
				s.give("m")
				if got := s.given(); got.Cause != protocol.CauseReject || got.Reason != x.text || got.InvisibleMs != 0 {
					t.Errorf("got %+v, want %q", got, x.text)
				}
				list := s.told()
				if len(list) != 1 || list[0].err != nil {
					t.Fatalf("told %v", list)
				}
				if got, err := list[0].d.Outcome(); got != OutcomeRejected || got.String() != "rejected" || err != x.err {
					t.Errorf("outcome %v, %v", got, err)
				}
				if got := s.stats(); got.Rejected != 1 || got.Failed != 0 {
					t.Errorf("got %+v", got)
				}
				ok(t, s.stop())
				if lines := l.of("a handler rejected a message"); len(lines) != 1 {
					t.Errorf("the log has %v", l.lines)
				}
			})
		})
	}
}

func TestRejectedInABatch(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Features = protocol.Features
		s := stageFor(t, b, ConsumerOptions{Prefetch: 2}).runBatch(func(_ context.Context, batch []*Delivery) error {
			return &BatchError{Errs: []error{nil, ErrReject("bad"), errors.New("down")}}
		})
		s.give("good", "bad", "down")
		if got := s.acked(); len(got) != 1 || got[0] != "good" {
			t.Errorf("acked %v", got)
		}
		r, e := s.changed(2)
		if e[0].Cause != protocol.CauseReject || e[0].Reason != "bad" || e[1].Cause != protocol.CauseFailed || e[1].Reason != "down" {
			t.Errorf("got %+v", e)
		}
		s.p.settled(r, protocol.SettleResult{}, protocol.SettleResult{})
		ok(t, s.stop())
	})
}

func TestSessionReject(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		p, s, d := oneDelivery(t, b)
		wait := going(func() error { return s.Reject(t.Context(), d, "bad") })
		p.settled(p.expectChange(1, protocol.CauseReject, 0), protocol.SettleResult{})
		ok(t, wait())
		_, err := s.ChangeInvisible(t.Context(), []Change{{Delivery: d, Cause: CauseReject, Invisible: time.Minute}})
		wantErr(t, err, ErrInvalid)
		p.quiet()
	})
}

// Whatever the text of an error is, it arrives as a line of text.
func TestReasonIsText(t *testing.T) {
	for name, x := range map[string]struct{ text, want string }{
		"short":               {"no luck: größer", "no luck: größer"},
		"lines":               {"a\nb\tc\x00d\x1b[31m", "a b c d [31m"},
		"broken":              {"a\xff\xc3b", "a\uFFFD\uFFFDb"},
		"broken and long":     {strings.Repeat("\x80", 1<<20), strings.Repeat("\uFFFD", 85)},
		"a megabyte":          {strings.Repeat("x", 1<<20), strings.Repeat("x", 255)},
		"cut at a character":  {strings.Repeat("x", 254) + "ß", strings.Repeat("x", 254)},
		"just fits":           {strings.Repeat("x", 253) + "ß", strings.Repeat("x", 253) + "ß"},
		"cut and not at once": {"\n" + strings.Repeat("€", 100), " " + strings.Repeat("€", 84)},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				var l logged
				s := stageFor(t, b, ConsumerOptions{Logger: l.logger()}).run(func(context.Context, *Delivery) error { return errors.New(x.text) })
				s.give("m")
				got := s.given().Reason
				if got != x.want {
					t.Errorf("got %q, want %q", got, x.want)
				}
				if len(got) > protocol.MaxFieldBytes || !utf8.ValidString(got) || strings.IndexFunc(got, unicode.IsControl) >= 0 {
					t.Errorf("%q is no text", got)
				}
				ok(t, s.stop())
				lines := l.of("a handler failed")
				if len(lines) != 1 || len(lines[0]["error"]) > maxReasonBytes+4 || !strings.HasPrefix(lines[0]["error"], x.text[:min(len(x.text), maxReasonBytes-utf8.UTFMax)]) {
					t.Errorf("the log has %d lines", len(lines))
				}
			})
		})
	}
}

func TestOutcomesOf(t *testing.T) {
	shutdown, cancel := context.WithCancelCause(t.Context())
	cancel(ErrShutdown)
	failed := errors.New("no")
	for name, x := range map[string]struct {
		ctx  context.Context
		err  error
		want []Outcome
	}{
		"done":             {t.Context(), nil, []Outcome{OutcomeAcked, OutcomeAcked}},
		"an error for all": {t.Context(), failed, []Outcome{OutcomeFailed, OutcomeFailed}},
		"one for each":     {t.Context(), &BatchError{Errs: []error{nil, ErrPostpone(1)}}, []Outcome{OutcomeAcked, OutcomePostponed}},
		"too few":          {t.Context(), &BatchError{Errs: []error{nil}}, []Outcome{OutcomeFailed, OutcomeFailed}},
		"rejected":         {t.Context(), ErrReject("bad"), []Outcome{OutcomeRejected}},
		"at a shutdown":    {shutdown, failed, []Outcome{OutcomeReturned}},
	} {
		if got := OutcomesOf(x.ctx, x.err, len(x.want)); !slices.Equal(got, x.want) {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestNilBatchErrorAcksUnlessItIsWrapped(t *testing.T) {
	var none *BatchError
	for err, want := range map[error]Outcome{none: OutcomeAcked, errors.Join(errors.New("no database"), none): OutcomeFailed} {
		if got := OutcomesOf(t.Context(), err, 2); got[0] != want || got[1] != want {
			t.Errorf("%q gives %v, want %v", err, got, want)
		}
	}
}
