package main

import (
	"strings"
	"testing"
	"time"
)

// startOfGroup returns the start time of a group that was created with --from latest. That time separates the messages
// before the creation from those after it. The test's own clock cannot do that: the broker's stamps have whole
// milliseconds and may be slightly ahead.
func startOfGroup(t *testing.T, b *simulatedBroker, group string) time.Time {
	t.Helper()
	rules, err := dial(t, b).GroupRules(within(t), group)
	if err != nil {
		t.Fatal(err)
	}
	return time.UnixMilli(int64(rules.From))
}

// A group that begins with what is new, is put back to a time and to an offset, and gets other tags.
func TestGroupsAreMoved(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "jobs", "--queues", "1")
		at(t, b, "", "send", "--topic", "jobs", "--tag", "a", "old")
		at(t, b, "", "group", "create", "new", "--from", "latest")
		begin := startOfGroup(t, b, "new")
		at(t, b, "", "send", "--topic", "jobs", "--tag", "a", "one")
		at(t, b, "", "send", "--topic", "jobs", "--tag", "b", "two")
		pop := func(args ...string) string {
			t.Helper()
			out := at(t, b, "", append([]string{"pop", "--topic", "jobs", "--until-empty", "--group"}, args...)...).stdout
			return strings.Join(strings.Fields(out), " ")
		}
		for _, x := range []struct{ args, want string }{
			{"new", "one two"}, {"all", "old one two"}, {"late --from latest", ""}, {"early --from " + begin.UTC().Format(time.RFC3339Nano), "one two"},
		} {
			if got := pop(strings.Fields(x.args)...); got != x.want {
				t.Errorf("--group %s gets %q, want %q", x.args, got, x.want)
			}
		}
		reset := func(args ...string) map[string]any {
			t.Helper()
			return object(t, at(t, b, "", append([]string{"group", "reset", "all", "-o", "json"}, args...)...).stdout)
		}
		to := begin.UTC().Format(time.RFC3339Nano)
		if got := reset("--to", to, "--dry-run"); got["again"] != 2.0 || got["passed"] != 0.0 || got["dry_run"] != true {
			t.Errorf("a dry run tells %v", got)
		}
		if got := pop("all"); got != "" {
			t.Errorf("a dry run brings %q", got)
		}
		reset("--to", to)
		if got := pop("all"); got != "one two" {
			t.Errorf("a reset brings %q", got)
		}
		reset("--to", "2", "--topic", "jobs", "--queue", "0")
		if got := pop("all"); got != "two" {
			t.Errorf("a reset to an offset brings %q", got)
		}
		reset("--to", "earliest")
		if got := object(t, at(t, b, "", "group", "filter", "all", "--topic", "jobs", "--tag", "a", "-o", "json").stdout); got["changed"] != true {
			t.Errorf("a changed filter: %v", got)
		}
		if got := pop("all"); got != "old one" {
			t.Errorf("with a filter %q come", got)
		}
		for _, x := range []struct {
			args, want string
			code       int
		}{
			{"group reset all --to 1", "name it with --topic and --queue", exitUsage},
			{"group reset all --to yesterday", "earliest, latest, an offset", exitUsage},
			{"group reset all --to 9 --topic jobs --queue 0", "offset 9 is past the end of queue 0, which is 3", exitUsage},
			{"group reset all --to 2099-01-01", "the time is in the future", exitUsage},
			{"group reset nobody --to latest", "no group nobody", exitError},
			{"group reset all --to latest --topic none", "no topic none", exitError},
			{"group filter all --topic jobs --all --tag a", "either --tag", exitUsage},
			{"pop --topic jobs --group all --tag b", "leasemq group filter changes it", exitError},
			{"pop --topic jobs --group all --from 1", "not at an offset", exitUsage},
		} {
			r := leasemq(t, strings.NewReader(""), append(strings.Fields(x.args), "--addr", b.Addr)...)
			if r.code != x.code || !strings.Contains(r.stderr, x.want) {
				t.Errorf("%s: exit code %d, %s", x.args, r.code, r.stderr)
			}
		}
	})
}
