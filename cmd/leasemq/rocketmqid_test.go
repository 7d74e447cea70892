package main

import (
	"strings"
	"testing"
)

func TestMessagesAreFoundByTheirRocketMQID(t *testing.T) {
	const shared, single, unknown = "01AABBCCDDEEFF00010B3F000100000001", "01AABBCCDDEEFF00010B3F000100000002",
		"01AABBCCDDEEFF00010B3F000100000003"
	b := startBroker(t, t.TempDir(), "")
	send := func(key string, flags ...string) string {
		args := append([]string{"send", "--topic", "jobs", "--unique-key", key, "x"}, flags...)
		return strings.TrimSpace(at(t, b, "", args...).stdout)
	}
	send("first")
	at(t, b, "", "pop", "--topic", "jobs", "--group", "billing")
	send(shared + "#1")
	send(single + "#1")
	delayed := send(shared+"#2", "--delay", "1h")
	show := func(id string) string {
		return at(t, b, "", "message", "show", "--topic", "jobs", "--unique-key", id).stdout
	}

	text := show(shared)
	if !strings.Contains(text, shared+"#1") || !strings.Contains(text, delayed) || strings.Contains(text, single) {
		t.Errorf("want the ready and the delayed message with the id %s:\n%s", shared, text)
	}
	at(t, b, "", "message", "cancel", "--topic", "jobs", "--unique-key", single)
	if text := show(single); !strings.Contains(text, "cancelled") {
		t.Errorf("the message was not cancelled:\n%s", text)
	}
	for id, want := range map[string]string{shared: "2 messages have this id", unknown: "not found"} {
		r := leasemq(t, nil, "message", "cancel", "--addr", b.Addr, "--topic", "jobs", "--unique-key", id)
		if r.code != 1 || !strings.Contains(r.stderr, want) {
			t.Errorf("cancelling %s: exit code %d, %s", id, r.code, r.stderr)
		}
	}
}
