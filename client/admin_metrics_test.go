package client

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// The pages are put together, and of a row that comes twice the later one counts.
func TestBacklogOfSeveralPages(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		var got []Backlog
		wait := going(func() (err error) {
			got, err = c.Backlog(t.Context(), BacklogFilter{Group: "g"})
			return err
		})
		var first, second, third protocol.ListBacklogRequest
		p.answer(p.expect(protocol.OpListBacklog, &first), protocol.OK, &protocol.ListBacklogAnswer{Next: 7, Rows: []protocol.Backlog{
			{Topic: "b", Group: "g", Ready: 1, Open: 1}, {Topic: "a", Group: "g", Leased: 2, Open: 2},
		}})
		p.answer(p.expect(protocol.OpListBacklog, &second), protocol.OK, &protocol.ListBacklogAnswer{Next: 9})
		p.answer(p.expect(protocol.OpListBacklog, &third), protocol.OK, &protocol.ListBacklogAnswer{Rows: []protocol.Backlog{{Topic: "b", Group: "g", Filtered: true, PausedMs: 1000, Settled: 7, Sent: 9}}})
		ok(t, wait())
		if want := []Backlog{{Topic: "a", Group: "g", Leased: 2, Open: 2}, {Topic: "b", Group: "g", Filtered: true, Paused: true, PauseLeft: time.Second, Settled: 7, Sent: 9}}; !slices.Equal(got, want) {
			t.Errorf("%+v\nwant %+v", got, want)
		}
		if first != (protocol.ListBacklogRequest{Group: "g"}) || second.From != 7 || third.From != 9 || third.Group != "g" {
			t.Errorf("asked %+v, %+v, %+v", first, second, third)
		}
		for _, f := range []BacklogFilter{{Topic: "a b"}, {Group: "%g"}} {
			_, err := c.Backlog(t.Context(), f)
			wantErr(t, err, ErrInvalid)
		}
		p.quiet()
	})
}

func TestMeasureGroup(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		var got *GroupMeasures
		wait := going(func() (err error) {
			got, err = c.MeasureGroup(t.Context(), "g")
			return err
		})
		var asked protocol.NameRequest
		p.answer(p.expect(protocol.OpMeasureGroup, &asked), protocol.OK, &protocol.MeasureGroupAnswer{
			SinceMs: 60_000, Acked: 3, WorkMs: 4000, WorkMaxMs: 2500, AckedLate: 1, Failures: 2, DeadMade: 3, Expired: 4, AliveStill: 5,
			RedeliveredExpired: 6, RedeliveredLost: 7, RedeliveredFailed: 8, RedeliveredPostponed: 9, RedeliveredReleased: 10, RedeliveredUnseen: 11, RedeliveredOther: 12,
			Renewals: 13, RenewalsRefused: 14, RenewalsUsedUp: 15, SessionsExpired: 16, Heartbeats: 1, BeatLateMs: 412, BeatLateMaxMs: 412, BeatsNearEnd: 17,
			Work: []protocol.TimeClass{{MostMs: 751, Count: 2}, {MostMs: 2559, Count: 1}}, BeatLate: []protocol.TimeClass{{MostMs: 415, Count: 1}},
		})
		ok(t, wait())
		want := &GroupMeasures{
			Since:     time.Minute,
			Work:      Times{3, 4 * time.Second, 2500 * time.Millisecond, []TimeClass{{751 * time.Millisecond, 2}, {2559 * time.Millisecond, 1}}},
			AckedLate: 1, Failures: 2, DeadMade: 3, Expired: 4, ExpiredAlive: 5, Redelivered: Redelivered{6, 7, 8, 9, 10, 11, 12},
			Renewals: 13, RenewalsRefused: 14, RenewalsUsedUp: 15, SessionsExpired: 16, HeartbeatsNearEnd: 17,
			HeartbeatsLate: Times{1, 412 * time.Millisecond, 412 * time.Millisecond, []TimeClass{{415 * time.Millisecond, 1}}},
		}
		if !reflect.DeepEqual(got, want) || asked.Name != "g" {
			t.Errorf("%+v\nwant %+v", got, want)
		}
		_, err := c.MeasureGroup(t.Context(), "a b")
		wantErr(t, err, ErrInvalid)
		p.quiet()
		wait = going(func() error { _, err := c.MeasureGroup(t.Context(), "g"); return err })
		p.refuse(p.expect(protocol.OpMeasureGroup, nil), protocol.Unsupported, "opcode OPCODE_0x2e is not served")
		wantErr(t, wait(), ErrUnsupported)
	})
}

// TestQuantile: the time that a share of all stay within, never more than the longest.
func TestQuantile(t *testing.T) {
	x := Times{Count: 1000, Longest: 61 * time.Second, Classes: []TimeClass{{10 * time.Millisecond, 500}, {time.Second, 490}, {5 * time.Second, 9}, {62 * time.Second, 1}}}
	for q, want := range map[float64]time.Duration{
		0: 10 * time.Millisecond, 0.5: 10 * time.Millisecond, 0.501: time.Second, 0.99: time.Second, 0.999: 5 * time.Second, 1: 61 * time.Second,
	} {
		if got := x.Quantile(q); got != want {
			t.Errorf("%v of all take up to %v, not %v", q, got, want)
		}
	}
	if got := (&Times{}).Quantile(0.5); got != 0 {
		t.Errorf("%v of nothing", got)
	}
}
