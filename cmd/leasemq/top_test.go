package main

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
)

// TestTopWithoutATerminal: what a pipe gets, as text and as JSON.
func TestTopWithoutATerminal(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "orders", "--queues", "1")
		at(t, b, "", "group", "create", "billing")
		at(t, b, "x\ny\nz\n", "send", "--topic", "orders")
		ctx, c := within(t), dial(t, b)
		s, err := c.Register(ctx, "billing", client.RegisterOptions{ConsumerID: "w\x1b[2J", ClientInfo: "shop"})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close(ctx)
		batch, err := s.Pop(ctx, client.PopOptions{Topic: "orders", Max: 2})
		if err != nil || len(batch.Deliveries) != 2 {
			t.Fatalf("%+v, %v", batch, err)
		}
		if err := s.Reject(ctx, batch.Deliveries[0], "no such\taccount"); err != nil {
			t.Fatal(err)
		}

		quick := func(args ...string) result {
			return at(t, b, "", append([]string{"top", "--every", "100ms"}, args...)...)
		}
		all := strings.Join(columns(quick().stdout), "\n")
		for _, want := range []string{"ready 1 leased 1 retrying 0 dead 1\n", "\nGROUP READY LEASED RETRYING DEAD OLDEST IN/S DONE/S FAILED/S CONS TOPICS\nbilling 1 1 0 1 "} {
			if !strings.Contains(all, want) {
				t.Errorf("%q is not in\n%s", want, all)
			}
		}
		one := quick("--group", "billing", "--once").stdout
		for _, want := range []string{"\nCONSUMER ", `w\x1b[2J`, batch.Deliveries[1].ID.String(), "\nMESSAGES ", "account"} {
			if !strings.Contains(one, want) || strings.Contains(one, "\x1b") {
				t.Errorf("%q is not in\n%q", want, one)
			}
		}
		line := object(t, quick("-o", "json", "--group", "billing").stdout)
		groups, leases, consumers, failures := line["groups"].([]any), line["leases"].([]any), line["consumers"].([]any), line["failures"].([]any)
		if g := groups[0].(map[string]any); len(groups) != 1 || g["name"] != "billing" || g["ready"] != 1.0 || g["dead"] != 1.0 || g["sessions"] != 1.0 {
			t.Errorf("%v", groups)
		}
		if len(leases) != 1 || len(consumers) != 1 || len(failures) != 1 || leases[0].(map[string]any)["consumer"] != "w\x1b[2J" {
			t.Errorf("%v", line)
		}

		for _, x := range []struct {
			args string
			code int
			says string
		}{
			{"top --group biling", exitError, "did you mean billing?"},
			{"top --group a/b", exitUsage, "'/' is not"},
			{"top --every 5ms", exitUsage, "at least 100ms"},
			{"top --every 2", exitUsage, "a duration like"},
			{"top billing", exitUsage, "did you mean --group billing?"},
			{"topp", exitUsage, "did you mean top?"},
			{"watch", exitUsage, "did you mean top?"},
		} {
			if r := leasemq(t, nil, append(strings.Fields(x.args), "--addr", b.Addr)...); r.code != x.code || !strings.Contains(r.stderr, x.says) {
				t.Errorf("%s: exit code %d, %s", x.args, r.code, r.stderr)
			}
		}
	})
}
