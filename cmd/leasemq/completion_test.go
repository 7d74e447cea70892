package main

import (
	"strings"
	"testing"
)

func TestCompletion(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "orders")
		at(t, b, "", "group", "create", "billing")
		setenv(t, addrEnv, b.Addr)
		complete := func(args ...string) string {
			t.Helper()
			r := leasemq(t, nil, append(append([]string{"__complete"}, args...), "")...)
			words := strings.Fields(r.stdout)
			if r.code != exitOK || len(words) == 0 {
				t.Fatalf("completion of %v: exit code %d, %s%s", args, r.code, r.stdout, r.stderr)
			}
			return strings.Join(words[:len(words)-1], " ") // the last one is for the shell
		}
		for args, want := range map[string]string{
			"pop --topic": "orders", "send --topic": "orders", "pop --group": "billing", "topic delete": "orders", "topic delete orders": "", "topic create": "",
			"group show": "billing", "group offsets": "billing", "top --group": "billing", "group update": "billing", "delay list --topic": "orders", "dlq list --group": "billing", "dlq retry --to": "orders", "-o": "text json", "broker --fsync": "always interval never",
			"group create g --hold": "forever", "bench e2e --topic": "orders",
		} {
			if got := complete(strings.Fields(args)...); got != want {
				t.Errorf("leasemq %s is completed with %q, not %q", args, got, want)
			}
		}
		if r := leasemq(t, nil, "__completeNoDesc", "pop", "--topic", ""); !strings.HasPrefix(r.stdout, "orders\n") {
			t.Errorf("without descriptions: %+v", r)
		}
		b.stop()
		if r := withoutWaiting(t, "__complete", "pop", "--topic", ""); r.code != exitOK || strings.Contains(r.stderr, "refused") {
			t.Errorf("without a broker: exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
	})
}
