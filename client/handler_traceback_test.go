package client

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/leasemq/leasemq/protocol"
)

// lineOfCaller returns the number of the line that calls it.
func lineOfCaller() int {
	_, _, line, _ := runtime.Caller(1)
	return line
}

func TestFailuresSayWhere(t *testing.T) {
	var line int
	var none map[int]int
	for name, x := range map[string]struct {
		handler Handler
		cause   Cause
		text    string
	}{
		"a panic": {func(context.Context, *Delivery) error {
			line = lineOfCaller() + 1
			panic("oh")
		}, CauseFailed, "panic: oh"},
		"a panic in the runtime": {func(context.Context, *Delivery) error {
			line, none[0] = lineOfCaller(), 1
			return nil
		}, CauseFailed, "panic: assignment to entry in nil map"},
		"a panic that a wrapper repeats": {func(context.Context, *Delivery) error {
			defer func() { panic(recover()) }()
			line = lineOfCaller() + 1
			panic("oh")
		}, CauseFailed, "panic: oh"},
		"a wrapped rejection with a stack": {func(context.Context, *Delivery) error {
			line = lineOfCaller() + 1
			return fmt.Errorf("charge: %w", WithStack(ErrReject("no account")))
		}, CauseReject, "charge: no account"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				s := stageFor(t, b, ConsumerOptions{}).run(x.handler)
				s.give("m")
				var m protocol.FailRequest
				r := s.expect(protocol.OpFail, &m)
				place := fmt.Sprintf("handler_traceback_test.go:%d", line)
				if e := m.Entries[0]; e.Cause != protocol.Cause(x.cause) || e.Reason != x.text+" [at "+place+"]" {
					t.Errorf("got %v with %q, want %v with %q at %s", e.Cause, e.Reason, x.cause, x.text, place)
				}
				if lines := strings.Split(m.Tracebacks[0], "\n"); len(lines) < 4 || !strings.HasSuffix(lines[1], place) {
					t.Errorf("the traceback does not begin at %s:\n%s", place, m.Tracebacks[0])
				}
				s.p.settled(r, protocol.SettleResult{})
				ok(t, s.toldOnce())
				ok(t, s.stop())
			})
		})
	}
}

func TestLongFailuresKeepTheirPlaceAndTheEndOfTheirTraceback(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		p, s, d := oneDelivery(t, b)
		long := strings.Repeat("€\xff", MaxTracebackBytes)
		wait := going(func() error {
			return s.changeOne(t.Context(), Change{
				Delivery: d, Cause: CauseFailed, Reason: long, File: long + "\napp.py", Line: 12, Traceback: long + "the end",
			})
		})
		var m protocol.FailRequest
		p.settled(p.expect(protocol.OpFail, &m), protocol.SettleResult{})
		ok(t, wait())
		reason, traceback := m.Entries[0].Reason, m.Tracebacks[0]
		if !strings.HasPrefix(reason, "€") || !strings.HasSuffix(reason, " app.py:12]") || !utf8.ValidString(reason) {
			t.Errorf("the reason is %q", reason)
		}
		if len(traceback) <= MaxTracebackBytes-utf8.UTFMax || !strings.HasSuffix(traceback, "the end") ||
			!utf8.ValidString(traceback) {
			t.Errorf("the traceback has %d bytes, and begins with %.20q", len(traceback), traceback)
		}
	})
}

func TestManyTracebacksAreSplitIntoRequests(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		p, s, d := oneDelivery(t, b)
		changes := make([]Change, protocol.MaxFailEntries+1)
		for i := range changes {
			changes[i] = Change{Receipt: d.Receipt, Ordinal: 1, Cause: CauseFailed, Traceback: fmt.Sprint(i)}
		}
		wait := going(func() error { _, err := s.ChangeInvisible(t.Context(), changes); return err })
		var m protocol.FailRequest
		p.settled(p.expect(protocol.OpFail, &m), make([]protocol.SettleResult, protocol.MaxFailEntries)...)
		p.settled(p.expect(protocol.OpFail, &m), protocol.SettleResult{})
		ok(t, wait())
		if len(m.Tracebacks) != 1 || m.Tracebacks[0] != fmt.Sprint(protocol.MaxFailEntries) {
			t.Errorf("the second request has the tracebacks %q", m.Tracebacks)
		}
	})
}

func TestWithStackKeepsTheError(t *testing.T) {
	plain := errors.New("plain")
	if err := WithStack(plain); !errors.Is(err, plain) || err.Error() != "plain" || WithStack(nil) != nil {
		t.Errorf("WithStack returns %v for an error, and %v for nil", err, WithStack(nil))
	}
}
