package main

import (
	"maps"
	"strings"
	"testing"
)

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
