package main

import (
	"cmp"
	"strings"
	"testing"
)

func TestTopicSettings(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		topic := func() map[string]any {
			t.Helper()
			return list(t, at(t, b, "", "topic", "list", "-o", "json").stdout)[0]
		}
		want := func(queues, messages, sent, uniqueKeyMs float64) {
			t.Helper()
			got := topic()
			if got["queues"] != queues || got["messages"] != messages || got["sent"] != sent || got["unique_key_ms"] != uniqueKeyMs {
				t.Errorf("got %v, want %v queues, %v messages of %v, %v ms", got, queues, messages, sent, uniqueKeyMs)
			}
		}
		at(t, b, "", "topic", "create", "t", "--queues", "1")
		at(t, b, "one\ntwo\n", "send", "--topic", "t")
		want(1, 2, 2, 600_000)
		at(t, b, "", "topic", "update", "t", "--unique-for", "90s")
		want(1, 2, 2, 90_000)
		at(t, b, "", "topic", "update", "t", "--queues", "2")
		want(2, 2, 2, 90_000)
		purged := at(t, b, "", "topic", "purge", "t")
		if purged.stdout != "topic t purged\n" {
			t.Errorf("purge said %q", purged.stdout)
		}
		want(2, 0, 2, 90_000)
		if got := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty").stdout; got != "" {
			t.Errorf("a purged topic gave %q", got)
		}
		text := strings.Split(at(t, b, "", "topic", "list").stdout, "\n")
		if got := strings.Join(strings.Fields(text[0]), " "); !strings.HasPrefix(got, "TOPIC QUEUES MESSAGES SENT UNIQUE FOR") {
			t.Errorf("topic list begins with %q", got)
		}
		if got := strings.Join(strings.Fields(text[1]), " "); !strings.HasPrefix(got, "t 2 0 2 1m30s ") {
			t.Errorf("topic list says %q", got)
		}
		at(t, b, "", "topic", "delete", "t")
		at(t, b, "", "topic", "create", "t", "--queues", "1", "--unique-for", "1h")
		want(1, 0, 0, 3_600_000)
	})
}

func TestTopicLimits(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "plain", "--queues", "1")
		if got := at(t, b, "", "topic", "list").stdout; strings.Contains(got, "LIMITS") {
			t.Errorf("limits where no topic has some:\n%s", got)
		}
		at(t, b, "", "topic", "create", "t", "--queues", "1", "--max-age", "24h", "--max-size", "10MB")
		topic := func() map[string]any { return object(t, at(t, b, "", "topic", "show", "t", "-o", "json").stdout) }
		if got := topic(); got["max_age_ms"] != 86_400_000.0 || got["max_bytes"] != float64(10<<20) || got["queues"] != 1.0 {
			t.Errorf("%v", got)
		}
		lines := columns(at(t, b, "", "topic", "list").stdout)
		if !strings.HasPrefix(lines[0], "TOPIC QUEUES MESSAGES SENT UNIQUE FOR LIMITS DROPPED") || !strings.HasPrefix(lines[1], "plain 1 0 0 10m0s - 0") || !strings.HasPrefix(lines[2], "t 1 0 0 10m0s 24h, 10MB 0") {
			t.Errorf("%q", lines)
		}
		if r := leasemq(t, nil, "topic", "show", "none", "--addr", b.Addr); r.code != exitError || !strings.Contains(r.stderr, "no topic none") {
			t.Errorf("%d %q", r.code, r.stderr)
		}
		at(t, b, "", "topic", "update", "t", "--max-age", "0")
		if got := topic(); got["max_age_ms"] != nil || got["max_bytes"] != float64(10<<20) {
			t.Errorf("%v", got)
		}
		if got := strings.Join(columns(at(t, b, "", "topic", "show", "t").stdout), "\n"); !strings.Contains(got, "\nmax age no limit\nmax size 10MB\n") {
			t.Errorf("%s", got)
		}
		if got := columns(at(t, b, "", "actions").stdout); !strings.Contains(strings.Join(got, "\n"), "topic update t") || !strings.Contains(strings.Join(got, "\n"), "--max-age 0") {
			t.Errorf("%q", got)
		}
	})
}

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
		if list := run("topic list"); !strings.Contains(list, "720h0m0s or until ended") || strings.Contains(list, "24h") || strings.Contains(list, "LIMITS") {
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

		isUnlimited := func() bool { return object(t, run("topic show -o json c"))["unique_unlimited"] == true }
		if applied(t, b, exported(t, b)); !isUnlimited() {
			t.Error("an export has given a time to a topic without one")
		}
		if applied(t, b, "topics: {c: {unique-for: 24h}}"); isUnlimited() {
			t.Error("a stated day is no limit")
		}
	})
}

func TestTopicUniqueSetsAndRemovesTheRuleOfATag(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		run := func(command string) string { return at(t, b, "", strings.Fields(command)...).stdout }
		run("topic create t")
		run("topic unique t --tag export --unique-until ended --unique-for 1h")
		run("topic unique t --tag mail --unique-for 1m")
		run("topic unique t --tag mail --remove")
		if shown := run("topic show t"); !strings.Contains(shown, "until ended, at most 1h") || strings.Contains(shown, "mail") {
			t.Errorf("topic show prints:\n%s", shown)
		}
		if actions := run("actions"); !strings.Contains(actions, `"mail": removed`) {
			t.Errorf("the action log has:\n%s", actions)
		}
	})
}
