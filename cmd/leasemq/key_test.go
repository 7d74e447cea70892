package main

import (
	"strings"
	"testing"
)

// A group whose messages all have one key works, one message at a time, and group show says why it is slow.
func TestOneKeyForAll(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g", "--ordered")
		at(t, b, strings.Repeat("x\n", 150), "send", "--topic", "jobs", "--order-key", "all")
		at(t, b, "", "group", "key", "g", "all", "--pause")
		at(t, b, "", "pop", "--topic", "jobs", "--group", "g")
		if r := at(t, b, "", "group", "show", "g"); !strings.Contains(r.stdout, "All 150 blocked messages of jobs have one order key") {
			t.Errorf("%s", r.stdout)
		}
		if keys := at(t, b, "", "group", "keys", "g").stdout; !strings.Contains(keys, "paused") || !strings.Contains(keys, "150") {
			t.Errorf("%s", keys)
		}
		at(t, b, "", "group", "key", "g", "all", "--clear")
		if r := leasemq(t, nil, "group", "key", "g", strings.Repeat("x", 256), "--pause", "--addr", b.Addr); r.code != exitUsage || !strings.Contains(r.stderr, "limit 255") {
			t.Errorf("a key of 256 bytes: exit code %d, %s", r.code, r.stderr)
		}
		if r := at(t, b, "", "pop", "--topic", "jobs", "--group", "g", "--max", "150"); r.stdout != strings.Repeat("x\n", 150) {
			t.Errorf("%d lines: %s", strings.Count(r.stdout, "\n"), r.stderr)
		}
	})
}

func TestKeysTellOfDeadLettersThatHoldThem(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "billing", "--ordered", "--on-dead", "hold", "--max-failures", "1")
		at(t, b, numbers(3), "send", "--topic", "orders", "--order-key", "ada")
		failAll(t, b, "orders", func(string) string { return "no address" })
		_, command, ok := strings.Cut(at(t, b, "", "group", "keys", "billing").stderr, "dropped: leasemq ")
		if !ok {
			t.Fatal("nothing says why the key waits")
		}
		if list := at(t, b, "", strings.Fields(command)...).stdout; !strings.Contains(list, "no address") {
			t.Errorf("%s: %s", command, list)
		}
		at(t, b, "", "group", "update", "billing", "--on-dead", "free")
		if r := at(t, b, "", "group", "keys", "billing"); strings.Contains(r.stderr, "dead letters") {
			t.Errorf("they hold nothing: %s", r.stderr)
		}
	})
}
