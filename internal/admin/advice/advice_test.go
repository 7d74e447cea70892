package advice

import (
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

const (
	msec = time.Millisecond
	sec  = time.Second
	min1 = time.Minute
)

func TestLeaseFor(t *testing.T) {
	for _, x := range []struct {
		name string
		t    Times
		want Lease
		says string
	}{
		{"short tail", Times{P99: 1900 * msec, P999: 2310 * msec, Longest: 3 * sec, Pause: 412 * msec, Network: 700 * msec, Margin: 500 * msec},
			Lease{4 * sec, false, 0, ""}, "that is 3.92s, rounded up to 4s"},
		{"the guide's short tail", Times{P99: 6 * sec, P999: 8 * sec, Pause: 2 * sec, Margin: 5 * sec}, Lease{15 * sec, false, 0, ""}, ""},
		{"P99.9 is twice P99", Times{P99: 2 * sec, P999: 4 * sec, Margin: sec}, Lease{5 * sec, false, 0, ""}, ""},
		{"a tail of minutes", Times{P99: 6 * sec, P999: 4 * min1, Longest: 7 * min1, Pause: sec, Network: sec, Margin: sec}, Lease{30 * sec, true, 0, ""}, "5 times 6s, rounded up to 30s,"},
		{"the guide's long tail", Times{P99: 12 * sec, P999: 90 * sec}, Lease{min1, true, 0, ""}, ""},
		{"a long tail up to 5 min", Times{P99: min1, P999: 10 * min1}, Lease{5 * min1, true, 0, ""}, ""},
		{"no window fits", Times{P99: 18 * min1, P999: 42 * min1, Longest: 42 * min1}, Lease{min1, true, 90 * min1, ""}, "A cap of 1h30m"},
		{"no window fits a short tail", Times{P99: 30 * min1, P999: 42 * min1, Longest: 3 * time.Hour}, Lease{min1, true, 6 * time.Hour, ""}, ""},
		{"a tail that costs nothing", Times{P99: 2 * msec, P999: 18 * msec, Network: 700 * msec, Margin: 500 * msec}, Lease{2 * sec, false, 0, ""}, "that is 1.22s"},
		{"a long tail of short work", Times{P99: 100 * msec, P999: 20 * sec, Network: 700 * msec, Margin: 500 * msec}, Lease{2 * sec, true, 0, ""}, "100ms with the longest pause (0s)"},
		{"events", Times{P99: msec, P999: 2 * msec, Network: 5 * msec, Margin: 5 * msec}, Lease{sec, false, 0, ""}, ""},
	} {
		got := LeaseFor(x.t)
		if !strings.Contains(got.Why, x.says) || got.Why == "" {
			t.Errorf("%s: %s", x.name, got.Why)
		}
		if got.Why = ""; got != x.want {
			t.Errorf("%s: %+v, not %+v", x.name, got, x.want)
		}
	}
}

func TestTimeoutFor(t *testing.T) {
	for _, x := range []struct{ interval, late, want time.Duration }{
		{3 * sec, 50 * msec, 9 * sec}, {3 * sec, 7 * sec, 20 * sec}, {sec, 0, 3 * sec}, {100 * msec, 0, 3 * sec}, {5 * sec, 40 * sec, 90 * sec},
	} {
		if got := TimeoutFor(x.interval, x.late); got != x.want {
			t.Errorf("each %v, %v late: %v, not %v", x.interval, x.late, got, x.want)
		}
	}
}

// TestReach checks the table of renewals in docs/reference/delivery.md.
func TestReach(t *testing.T) {
	for renewals, want := range []time.Duration{30 * sec, 4*min1 + 10*sec, 33*min1 + 30*sec, 4*time.Hour + 28*min1 + 10*sec} {
		if got := renewedLength(30*sec, 6*time.Hour, renewals); got != want {
			t.Errorf("%d renewals: %v, not %v", renewals, got, want)
		}
	}
}

// times makes n times of which 1 % less 0.1 % take p99, and 0.1 % p999.
func times(n uint64, usual, p99, p999 time.Duration) admin.Times {
	last, slow := n/500, n/50
	return admin.Times{Count: n, Longest: p999, Classes: []admin.TimeClass{{Most: usual, Count: n - slow - last}, {Most: p99, Count: slow}, {Most: p999, Count: last}}}
}

func lates(n uint64, most time.Duration) admin.Times {
	return admin.Times{Count: n, Longest: most, Classes: []admin.TimeClass{{Most: most, Count: n}}}
}

func TestFor(t *testing.T) {
	defaults := protocol.GroupRules{}.WithDefaults()
	for _, x := range []struct {
		name    string
		rules   protocol.GroupRules
		m       admin.GroupMeasures
		cursors []protocol.CursorInfo
		command string
		says    []string // in the reasons and notes, one after the other
	}{
		{"short tail", protocol.GroupRules{}, admin.GroupMeasures{Work: times(5000, sec, 2*sec, 2310*msec), HeartbeatsLate: lates(50, 412*msec)}, nil,
			"--invisible 4s", []string{"rounded up to 4s", "leases of 4s end before sessions do (10s)"}},
		{"as it should be", protocol.GroupRules{InvisibleMs: 15_000}, admin.GroupMeasures{Work: times(5000, sec, 11*sec, 13*sec), HeartbeatsLate: lates(5000, 20*msec)}, nil,
			"", nil},
		{"long tail", protocol.GroupRules{InvisibleMs: 10_000}, admin.GroupMeasures{Work: times(5000, sec, 6*sec, 5*min1)}, nil,
			"--invisible 30s", []string{"5 times 6s, rounded up to 30s,"}},
		{"one renewal is too few", protocol.GroupRules{MaxRenewals: 1}, admin.GroupMeasures{Work: times(5000, sec, 6*sec, 5*min1)}, nil,
			"--max-renewals -1", []string{"1 renewal carries a lease for 4m10s, and messages have taken up to 5m0s"}},
		{"hours", protocol.GroupRules{}, admin.GroupMeasures{Work: times(200, min1, 18*min1, 42*min1)}, nil,
			"--invisible 1m --max-total 1h30m", []string{"A cap of 1h30m", "only jobs that would never end"}},
		{"minutes, and few of them", protocol.GroupRules{}, admin.GroupMeasures{Work: times(200, sec, 2*min1, 130*sec)}, nil, "", nil},
		{"few, and none used up", protocol.GroupRules{}, admin.GroupMeasures{Work: times(999, sec, 2*sec, 3*sec)}, nil, "", nil},
		{"renewals used up", protocol.GroupRules{}, admin.GroupMeasures{Work: times(20, sec, 2*sec, 3*sec), RenewalsRefused: 7, RenewalsUsedUp: 7}, nil,
			"--max-renewals -1", []string{"7 renewals were refused because the 3 that the group allows were used up"}},
		{"a cap below the lease", protocol.GroupRules{InvisibleMs: 2000, MaxInvisibleMs: 3000, MaxTotalMs: 3000}, admin.GroupMeasures{Work: times(5000, sec, 6*sec, 7*sec)}, nil,
			"--invisible 9s --max-invisible 9s --max-total 15s", []string{"", "The maximum must be at least", "close to the cap", "leases of 9s end before"}},
		{"heartbeats too tight", protocol.GroupRules{}, admin.GroupMeasures{Work: times(5, sec, sec, sec), HeartbeatsLate: lates(50, 6*sec)}, nil,
			"--session-timeout 20s", []string{"Too short: a live worker was silent for 9s, and after 10s"}},
		{"no room for three heartbeats", protocol.GroupRules{HeartbeatMs: 5000, SessionTimeoutMs: 10_000}, admin.GroupMeasures{Work: times(5, sec, sec, sec), HeartbeatsLate: lates(50, 0)}, nil,
			"--session-timeout 15s", []string{"no room for three heartbeats"}},
		{"heartbeats too slack", protocol.GroupRules{SessionTimeoutMs: 60_000}, admin.GroupMeasures{Work: times(5, sec, sec, sec), HeartbeatsLate: lates(5000, 100*msec)}, nil,
			"--session-timeout 9s", []string{"Too long: no worker was silent for more than 3.1s, and the jobs of a dead worker wait for 1m0s"}},
		{"slack, and too few heartbeats to say so", protocol.GroupRules{SessionTimeoutMs: 60_000}, admin.GroupMeasures{Work: times(5, sec, sec, sec), HeartbeatsLate: lates(500, 100*msec)}, nil, "", nil},
		{"all notes", protocol.GroupRules{}, admin.GroupMeasures{
			Work: times(100, sec, sec, sec), ExpiredAlive: 1, AckedLate: 2, Renewals: 50, RenewalsRefused: 5, SessionsExpired: 3, Failures: 11, DeadMade: 4,
		}, []protocol.CursorInfo{{Leased: uint64(defaults.MaxInFlight), Next: 5, End: 6}, {Leased: uint64(defaults.MaxInFlight), Next: 6, End: 6}, {Leased: 1, Next: 5, End: 6}},
			"", []string{"1 lease has ended while", "2 of 100 messages were acked", "5 of 55 renewals were refused", "3 sessions have ended without heartbeats", "11 attempts have failed and 100 messages",
				"4 messages became dead letters", "Deliveries from 1 queue have stopped"}},
	} {
		info := &protocol.ShowGroupAnswer{Name: "pay", Rules: x.rules.WithDefaults(), Cursors: x.cursors}
		a := For(info, &x.m, Defaults)
		if want := strings.TrimSuffix("leasemq group update pay "+x.command, "leasemq group update pay "); a.Command != want {
			t.Errorf("%s: %q, not %q", x.name, a.Command, want)
		}
		var said []string
		for _, c := range a.Changes {
			said = append(said, c.Why)
		}
		for _, n := range a.Notes {
			said = append(said, n.Text)
		}
		for i := 0; i < max(len(said), len(x.says)); i++ {
			if i >= len(said) || i >= len(x.says) || !strings.Contains(said[i], x.says[i]) {
				t.Errorf("%s: says %q, not %q", x.name, said, x.says)
				break
			}
		}
	}
}

// Acks tell nothing of a job that goes on. No cap is advised that would end it.
func TestAdviceKnowsWhatIsHeld(t *testing.T) {
	info := &protocol.ShowGroupAnswer{Name: "pay", Rules: protocol.GroupRules{}.WithDefaults()}
	m := &admin.GroupMeasures{Work: times(5000, min1, 18*min1, 42*min1)}
	o := Defaults
	o.Held = 3 * time.Hour
	a := For(info, m, o)
	if !strings.HasSuffix(a.Command, " --max-total 6h") || a.Measured.LongestMs != (42*min1).Milliseconds() {
		t.Errorf("%+v", a)
	}
	if len(a.Notes) != 1 || !strings.Contains(a.Notes[0].Text, "leased for 3h0m0s, longer than any acked message") || a.Notes[0].Command != "leasemq lease list --group pay --sort held" {
		t.Errorf("%+v", a.Notes)
	}
	if o.Held = min1; len(For(info, m, o).Notes) != 0 {
		t.Errorf("%+v", For(info, m, o).Notes)
	}
}

// TestAdviceIsLegal: whatever was measured, the settings are such that a broker takes them, and advice that was
// followed is not followed by other advice.
func TestAdviceIsLegal(t *testing.T) {
	seed := testsize.Seed()
	rnd := rand.New(rand.NewPCG(seed, 1))
	any := func(most time.Duration) time.Duration {
		return time.Duration(rnd.Int64N(int64(most)>>rnd.IntN(20)+1)).Round(msec) + msec
	}
	for range 20_000 {
		rules := protocol.GroupRules{
			InvisibleMs: uint32(10 + rnd.IntN(1000)), MaxInvisibleMs: uint32(2000 << rnd.IntN(13)), MaxRenewals: uint16(rnd.IntN(5)),
			MaxTotalMs: uint64(rnd.IntN(2)) * uint64(2000<<rnd.IntN(20)), HeartbeatMs: uint32(100 << rnd.IntN(8)), SessionTimeoutMs: uint32(30_000 << rnd.IntN(4)),
		}.WithDefaults()
		if rules.Validate() != nil {
			continue
		}
		p99 := any(3 * time.Hour)
		p999 := p99 + any(3*time.Hour)
		m := admin.GroupMeasures{
			Work: times(uint64(rnd.IntN(3000)), p99/2, p99, p999), RenewalsUsedUp: uint64(rnd.IntN(2)),
			HeartbeatsLate: lates(uint64(rnd.IntN(3000)), any(time.Minute)),
		}
		info := &protocol.ShowGroupAnswer{Name: "g", Rules: rules}
		o := Defaults
		o.Held = any(12 * time.Hour)
		a := For(info, &m, o)
		info.Rules = a.Rules.Merge(rules)
		if err := info.Rules.Validate(); err != nil {
			t.Fatalf("seed %d: %+v of %+v with %+v: %v", seed, a.Changes, m, rules, err)
		}
		if again := For(info, &m, o); !reflect.DeepEqual(again.Changes, []Change{}) {
			t.Fatalf("seed %d: after %+v comes %+v\n%+v\n%+v", seed, a.Changes, again.Changes, rules, m)
		}
	}
}
