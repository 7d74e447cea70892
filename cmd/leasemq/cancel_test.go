package main

import (
	"strings"
	"testing"
)

func TestMessageCancel(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "send", "--topic", "jobs", "--unique-key", "order-1", "x")
		at(t, b, "", "group", "create", "billing")
		if text := leasemq(t, nil, "message", "cancel", "--topic", "jobs", "--unique-key", "order-1", "--addr", b.Addr).stderr; !strings.Contains(text, "no group") {
			t.Errorf("before any group reads it:\n%s", text)
		}
		at(t, b, "", "pop", "--topic", "jobs", "--group", "billing", "--no-ack")
		if text := at(t, b, "", "message", "cancel", "--topic", "jobs", "--unique-key", "order-1").stdout; !strings.Contains(text, "billing  ") || !strings.Contains(text, "yes") {
			t.Errorf("while it waits:\n%s", text)
		}
		if text := at(t, b, "", "message", "cancel", "--topic", "jobs", "--unique-key", "order-1", "-o", "json").stdout; !strings.Contains(text, `"cancelled":false`) && !strings.Contains(text, `"cancelled": false`) {
			t.Errorf("again: %s", text)
		}
		if text := at(t, b, "", "pop", "--topic", "jobs", "--group", "billing").stdout; strings.Contains(text, "x") {
			t.Errorf("it comes again:\n%s", text)
		}
		for want, args := range map[int][]string{1: {"6b2ce2d1-0000000000fffff8"}, 2: {}} {
			if r := leasemq(t, nil, append([]string{"message", "cancel", "--addr", b.Addr}, args...)...); r.code != want || r.stderr == "" {
				t.Errorf("%v: exit code %d, %s", args, r.code, r.stderr)
			}
		}
	})
}
