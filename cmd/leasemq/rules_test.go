package main

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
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
	for want, rules := range map[string]client.GroupRules{
		`{"invisible_ms":30000,"max_invisible_ms":21600000,"max_renewals":3,"max_total_ms":0,"heartbeat_ms":3000,"session_timeout_ms":10000,` +
			`"back_off":"exponential","back_off_min_ms":1000,"back_off_max_ms":300000,"max_failures":16,"max_expiries":5,"max_session_losses":3,` +
			`"max_in_flight":10000,"hold_ms":604800000`: client.GroupRules{}.WithDefaults(),
		`{"invisible_ms":1,"max_invisible_ms":2,"max_renewals":-1,"max_total_ms":3,"heartbeat_ms":4,"session_timeout_ms":5,` +
			`"back_off":"levels","back_off_min_ms":6,"back_off_max_ms":7,"max_failures":8,"max_expiries":9,"max_session_losses":10,` +
			`"max_in_flight":11,"hold_ms":-1`: {
			InvisibleMs: 1, MaxInvisibleMs: 2, MaxRenewals: protocol.UnlimitedRenewals, MaxTotalMs: 3, HeartbeatMs: 4, SessionTimeoutMs: 5,
			BackOff: client.BackOffLevels, BackOffMinMs: 6, BackOffMaxMs: 7, MaxFailures: 8, MaxExpiries: 9, MaxSessionLosses: 10,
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
