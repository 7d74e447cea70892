package main

import (
	"strings"
	"testing"
	"time"
)

func TestCommandsSayWhenPartOfATimeHasBeenDeleted(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		now := func() string {
			time.Sleep(time.Second)
			defer time.Sleep(time.Second)
			return time.Now().UTC().Format(time.RFC3339Nano)
		}
		check := func(name, moment string, wantWarning bool) {
			t.Helper()
			for _, line := range []string{
				"group reset g --dry-run --to " + moment,
				"group reset g --to " + moment,
				"group create created-" + name + " --topic jobs --from " + moment,
				"pop --topic jobs --create --until-empty --group popped-" + name + " --from " + moment,
			} {
				r := commandLine(t, b, line)
				if n := strings.Count(r.stdout+r.stderr, "has deleted messages of"); n > 1 || (n == 1) != wantWarning {
					t.Errorf("%s: %s: %+v", name, line, r)
				}
			}
			if r := commandLine(t, b, "group reset g -o json --to "+moment); strings.Contains(r.stdout, "deleted_before") != wantWarning {
				t.Errorf("%s: %+v", name, r)
			}
		}

		beforeTopic := now()
		commandLine(t, b, "send --topic jobs old")
		commandLine(t, b, "group create g --topic jobs")
		check("young", beforeTopic, false)
		commandLine(t, b, "topic purge jobs --yes")
		afterPurge := now()
		commandLine(t, b, "send --topic jobs new")
		check("purged", beforeTopic, true)
		check("later", afterPurge, false)
		check("earliest", "earliest", false)

		commandLine(t, b, "topic update jobs --max-age 1m")
		time.Sleep(3 * time.Minute)
		check("expired", afterPurge, true)
		check("recent", "30s", false)

		if r := commandLine(t, b, "pop --topic jobs --group g --until-empty --from "+afterPurge); !strings.Contains(r.stderr, "--from has no effect") {
			t.Errorf("pop in a bound group: %+v", r)
		}
	})
}
