package main

import (
	"strings"
	"testing"
)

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
