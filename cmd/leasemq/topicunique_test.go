package main

import (
	"cmp"
	"strings"
	"testing"
)

func TestTopicUniqueUntil(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		run := func(command string) string { return at(t, b, "", strings.Fields(command)...).stdout }
		wantTopic := func(name, until string, uniqueMs float64) {
			t.Helper()
			got := object(t, run("topic show -o json "+name))
			if cmp.Or(got["unique_until"], any("window")) != until || got["unique_key_ms"] != uniqueMs {
				t.Errorf("%v, want until %s and for %.0f ms", got, until, uniqueMs)
			}
		}
		const minute, day = 60_000, 86_400_000
		for _, step := range []struct {
			command, until string
			uniqueMs       float64
		}{
			{"create a", "window", 10 * minute},
			{"update a --unique-until started", "started", day},
			{"update a --unique-for 10m", "started", 10 * minute},
			{"update a --unique-until ended", "ended", 10 * minute},
			{"update a --unique-until window --unique-for 30d", "window", 30 * day},
			{"update a --unique-until ended", "ended", 30 * day},
			{"create b --unique-until ended", "ended", day},
		} {
			run("topic " + step.command)
			wantTopic(strings.Fields(step.command)[1], step.until, step.uniqueMs)
		}
		if list := run("topic list"); !strings.Contains(list, "24h0m0s or until ended") || strings.Contains(list, "LIMITS") {
			t.Errorf("topic list prints:\n%s", list)
		}
		if actions := run("actions"); !strings.Contains(actions, "--unique-until window") {
			t.Errorf("the action log has:\n%s", actions)
		}

		const file = "topics: {a: {unique-until: window}, b: {unique-until: started}, c: {unique-until: ended}, " +
			"d: {unique-until: ended, unique-for: 10m, max-age: 1h}}"
		if r := applied(t, b, file); strings.Contains(r.stderr, "stricter") {
			t.Errorf("apply warns: %s", r.stderr)
		}
		wantTopic("a", "window", 30*day)
		wantTopic("b", "started", day)
		wantTopic("c", "ended", day)
		wantTopic("d", "ended", 10*minute)
		if again := applied(t, b, file).stdout; strings.Contains(again, "topic ") {
			t.Errorf("a second apply changes something:\n%s", again)
		}
		if file := exported(t, b); !strings.Contains(file, "unique-until: started\n") {
			t.Errorf("export prints:\n%s", file)
		}
	})
}
