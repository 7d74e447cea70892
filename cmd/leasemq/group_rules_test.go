package main

import (
	"encoding/json"
	"maps"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// Every rule can be set by its flag, and group show prints it.
func TestEveryRuleIsAFlag(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g")
		for i := range protocol.Rules {
			x := &protocol.Rules[i]
			if x.Flag == "" {
				continue
			}
			typed, want := "20s", any(20_000.0)
			switch {
			case x.Unit == protocol.Switch:
				typed, want = "true", true
			case x.Unit == protocol.Word:
				typed, want = x.Words[1], x.Words[1]
			case x.IsBudget():
				typed, want = "9/m", 9.0
			case x.Unit == protocol.Count:
				typed, want = "9", 9.0
			case x.Unit == protocol.Moment:
				typed, want = "2026-01-02T03:04:05Z", "2026-01-02T03:04:05Z"
			case x.Most < 6*60*60*1000: // a partner that is shorter, or longer
				typed, want = "7s", 7000.0
			case x.Least > 20_000 || x.Flag == "max-invisible":
				typed, want = "90s", 90_000.0
			case x.Flag == "max-total":
				typed, want = "5m", 300_000.0
			}
			if x.Flag == "assigned" { // not beside order by key
				at(t, b, "", "group", "update", "g", "--ordered=false")
			}
			at(t, b, "", "group", "update", "g", "--"+x.Flag+"="+typed)
			key := strings.ReplaceAll(x.Flag, "-", "_")
			if x.Unit == protocol.Milliseconds {
				key += "_ms"
			}
			got := object(t, at(t, b, "", "group", "show", "g", "-o", "json").stdout)["rules"].(map[string]any)[key]
			if ms, _ := got.(float64); x.Flag == "pause" && ms > 0 && ms <= 20_000 { // what is left of it
				continue
			}
			if got != want {
				t.Errorf("--%s %s: %s is %v, want %v", x.Flag, typed, key, got, want)
			}
			if x.Flag == "assigned" {
				at(t, b, "", "group", "update", "g", "--assigned=false")
			}
		}
	})
}

// What group show prints of the rules is read by programs: names and order stay, and new rules come behind.
func TestRulesInJSON(t *testing.T) {
	t.Parallel()
	for want, rules := range map[string]protocol.GroupRules{
		`{"invisible_ms":30000,"max_invisible_ms":21600000,"max_renewals":3,"max_total_ms":0,"heartbeat_ms":3000,"session_timeout_ms":10000,` +
			`"back_off":"exponential","back_off_min_ms":1000,"back_off_max_ms":300000,"max_failures":16,"max_expiries":5,"max_session_losses":3,` +
			`"max_in_flight":10000,"hold_ms":-1`: protocol.GroupRules{}.WithDefaults(),
		`{"invisible_ms":1,"max_invisible_ms":2,"max_renewals":-1,"max_total_ms":3,"heartbeat_ms":4,"session_timeout_ms":5,` +
			`"back_off":"levels","back_off_min_ms":6,"back_off_max_ms":7,"max_failures":8,"max_expiries":9,"max_session_losses":10,` +
			`"max_in_flight":11,"hold_ms":-1`: {
			InvisibleMs: 1, MaxInvisibleMs: 2, MaxRenewals: protocol.UnlimitedRenewals, MaxTotalMs: 3, HeartbeatMs: 4, SessionTimeoutMs: 5,
			BackOff: protocol.BackOffLevels, BackOffMinMs: 6, BackOffMaxMs: 7, MaxFailures: 8, MaxExpiries: 9, MaxSessionLosses: 10,
			MaxInFlight: 11, HoldMs: protocol.HoldForever,
		},
	} {
		got, err := json.Marshal((*rulesShown)(&rules))
		if err != nil || !strings.HasPrefix(string(got), want) {
			t.Errorf("%s, %v\nwant %s", got, err, want)
		}
	}
}

func TestOnlyEnforcedAttemptLimitsAreShown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		commandLine(t, b, "group create g")
		for _, x := range []struct{ command, want string }{
			{"group show g", "session losses  no limit, no limit, no limit\n"},
			{"group show g -o json", `"max_failures":-1,"max_expiries":-1,"max_session_losses":-1,`},
			{"group create --help", "failed attempts that makes a job dead, -1 for any number (default no limit)"},
			{"group update g --max-failures 16 --max-expiries -1", ""},
			{"group show g", "session losses  16, no limit, no limit\n"},
		} {
			if got := commandLine(t, b, x.command).stdout; !strings.Contains(got, x.want) {
				t.Errorf("%s does not print %q:\n%s", x.command, x.want, got)
			}
		}
	})
}

// A profile is the same as its flags, and a flag beside it replaces one of them.
func TestGroupProfile(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		rules := func(group string) map[string]any {
			t.Helper()
			return object(t, at(t, b, "", "group", "show", group, "-o", "json").stdout)["rules"].(map[string]any)
		}
		create := func(group, flags string) map[string]any {
			t.Helper()
			at(t, b, "", append([]string{"group", "create", group}, strings.Fields(flags)...)...)
			return rules(group)
		}
		help := leasemq(t, nil, "group", "create", "--help").stdout
		_, flags, _ := strings.Cut(help, "jobs is for ")
		_, flags, _ = strings.Cut(flags, ": ")
		flags, _, _ = strings.Cut(flags, "; ")
		jobs := create("a", "--profile jobs")
		if by := create("b", flags); !maps.Equal(jobs, by) || jobs["max_failures"] != 25.0 || jobs["max_total_ms"] != 86_400_000.0 {
			t.Errorf("--profile jobs has %v\n%s has %v", jobs, flags, by)
		}
		jobs["max_failures"], jobs["hold_ms"] = 7.0, 3_600_000.0
		if got := create("c", "--max-failures 7 --profile jobs --hold 1h"); !maps.Equal(got, jobs) {
			t.Errorf("got %v, want %v", got, jobs)
		}
		create("d", "--max-failures 7 --hold 1h --back-off levels")
		at(t, b, "", "group", "update", "d", "--profile", "jobs", "--max-failures", "7")
		if got := rules("d"); !maps.Equal(got, jobs) {
			t.Errorf("after the update: %v, want %v", got, jobs)
		}
		// Heartbeats by name go before the profile, and their own flags before the name.
		for flags, want := range map[string][2]float64{
			"--heartbeats realtime": {1000, 3000}, "--heartbeats tolerant --session-timeout 20s": {5000, 20_000},
			"--profile jobs --heartbeats standard": {3000, 10_000}, "--heartbeats tolerant --heartbeat 1s": {1000, 30_000},
		} {
			got := create("h", flags)
			if got["heartbeat_ms"] != want[0] || got["session_timeout_ms"] != want[1] {
				t.Errorf("%s: %v and %v", flags, got["heartbeat_ms"], got["session_timeout_ms"])
			}
			at(t, b, "", "group", "delete", "h", "--yes")
		}
		for flags, told := range map[string]bool{"--heartbeat 2s": true, "--heartbeat 500ms": false, "--session-timeout 5s": false, "": false} {
			r := at(t, b, "", strings.Fields("group create h --heartbeats realtime "+flags)...)
			if strings.Contains(r.stderr, "realtime has no effect") != told || told && !strings.Contains(r.stderr, "the timeout 10s") {
				t.Errorf("%q: %s", flags, r.stderr)
			}
			at(t, b, "", "group", "delete", "h", "--yes")
		}
		if events := create("i", "--profile events"); events["stalled_after_ms"] != 60_000.0 || events["max_failures"] != 16.0 {
			t.Errorf("--profile events has %v", events)
		}
		at(t, b, "", "group", "update", "i", "--heartbeats", "tolerant")
		if got := rules("i"); got["heartbeat_ms"] != 5000.0 || got["session_timeout_ms"] != 30_000.0 || got["max_failures"] != 16.0 {
			t.Errorf("after the update: %v", got)
		}
		if r := leasemq(t, nil, "group", "create", "e", "--profile", "job", "--addr", b.Addr); r.code != exitUsage || !strings.Contains(r.stderr, "there are jobs") {
			t.Errorf("exit code %d, %s", r.code, r.stderr)
		}
	})
}

func TestRulesWithoutEffectAreTakenWithAWarning(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		for _, c := range []struct{ args, want string }{
			{"create g --on-dead hold", "--on-dead hold has no effect without --ordered"},
			{"update g --ordered --max-failures 3", ""},
			{"update g --on-dead hold", ""},
			{"update g --move-within 1m", "--move-within has no effect without --assigned"},
			{"create h --assigned --move-within 1m --stalled-after 1m", ""},
			{"update h --max-failures 3", "--max-failures has no effect while the group is assigned"},
			{"update h --on-stalled release", "--on-stalled has no effect"},
			{"update h --assigned=false --max-failures 4", ""},
		} {
			got := at(t, b, "", append([]string{"group"}, strings.Fields(c.args)...)...).stderr
			if !strings.Contains(got, c.want) || c.want == "" && strings.Contains(got, "no effect") {
				t.Errorf("group %s: %q, want %q", c.args, got, c.want)
			}
		}
	})
}

func TestGroupHold(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		hold := func() (ms float64, text string) {
			t.Helper()
			g := object(t, at(t, b, "", "group", "show", "g", "-o", "json").stdout)
			if _, there := g["idle_ms"].(float64); !there {
				t.Errorf("no idle_ms in %v", g)
			}
			for _, line := range strings.Split(at(t, b, "", "group", "show", "g").stdout, "\n") {
				if fields := strings.Fields(line); len(fields) == 2 && fields[0] == "hold" {
					text = fields[1]
				}
			}
			return g["rules"].(map[string]any)["hold_ms"].(float64), text
		}
		for _, x := range []struct {
			change []string
			ms     float64
			text   string
		}{
			{[]string{"create", "g"}, -1, "forever"},
			{[]string{"update", "g", "--hold", "7d"}, 604_800_000, "168h0m0s"},
			{[]string{"update", "g", "--hold", "forever"}, -1, "forever"},
			{[]string{"update", "g", "--max-renewals", "5"}, -1, "forever"},
			{[]string{"update", "g", "--hold", "90m"}, 5_400_000, "1h30m0s"},
		} {
			at(t, b, "", append([]string{"group"}, x.change...)...)
			if ms, text := hold(); ms != x.ms || text != x.text {
				t.Errorf("after %v: hold %v, %q, want %v, %q", x.change, ms, text, x.ms, x.text)
			}
		}
		for _, bad := range []string{"never", "10s", "1h1us", "-5m"} {
			r := leasemq(t, nil, "group", "update", "g", "--hold", bad, "--addr", b.Addr)
			if r.code != exitUsage || !strings.Contains(r.stderr, "forever") {
				t.Errorf("--hold %s: exit code %d, %s", bad, r.code, r.stderr)
			}
		}
		at(t, b, "x\n", "send", "--topic", "t", "--queue", "0")
		at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty")
		g := object(t, at(t, b, "", "group", "show", "g", "-o", "json").stdout)
		if c := g["cursors"].([]any)[0].(map[string]any); c["dropped"] != 0.0 || c["settled"] != 1.0 {
			t.Errorf("cursor %v", c)
		}
		if text := at(t, b, "", "group", "show", "g").stdout; !strings.Contains(text, "DROPPED") || !strings.Contains(text, "idle, without a session") {
			t.Errorf("group show says %q", text)
		}
	})
}

func TestGroupUpdateListsWhatAProfileChanges(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g", "--max-failures", "3")
		note := at(t, b, "", "group", "update", "g", "--profile", "jobs", "--max-expiries", "9").stderr
		if !strings.Contains(note, "--max-failures from 3 to 25") || strings.Contains(note, "max-expiries") {
			t.Errorf("note: %q", note)
		}
		if !strings.Contains(note, "--max-session-losses from no limit to 3") {
			t.Errorf("the note omits a limit that is now enforced: %q", note)
		}
	})
}

// TestATightSessionTimeoutIsTakenWithAWarning: it is legal, but a late heartbeat can end a session that is well.
func TestATightSessionTimeoutIsTakenWithAWarning(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		for _, c := range []struct {
			args string
			warn bool
		}{
			{"create g --heartbeat 3s --session-timeout 8999ms", true},
			{"update g --heartbeat 2s", false},
			{"update g --session-timeout 5s", true},
			{"update g --invisible 1m", false}, // that was said already
			{"create h --heartbeat 3s --session-timeout 9s", false},
			{"create i --heartbeat 20s", false},
		} {
			r := leasemq(t, nil, append([]string{"group", "--addr", b.Addr}, strings.Fields(c.args)...)...)
			if warned := strings.Contains(r.stderr, "three heartbeat intervals"); r.code != exitOK || warned != c.warn {
				t.Errorf("group %s: exit code %d, warned %t: %s", c.args, r.code, warned, r.stderr)
			}
		}
	})
}
