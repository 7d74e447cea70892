package main

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// popped is what a group gets of a topic at the moment, and acks.
func popped(t *testing.T, b *simulatedBroker, group, topic string) string {
	t.Helper()
	return strings.TrimSpace(at(t, b, "", "pop", "--group", group, "--topic", topic, "--create", "--until-empty").stdout)
}

// awaitDrain returns when the broker gives out no messages.
func awaitDrain(t *testing.T, c *client.Client) {
	t.Helper()
	testwait.Until(t, "the broker drains", func() bool { return statOf(t, c, "drain_left_ms") > 0 })
}

// Given a message that is held, when the broker is drained, then nothing more is given out, and the command ends when
// the message is acked. What was sent meanwhile comes after a restart.
func TestDrainWaitsForWhatIsHeld(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "held\n", "send", "--topic", "t")
		c := dial(t, b)
		s, held := popOne(t, c, "g", "t", time.Hour)
		ended := make(chan result, 1)
		go func() {
			ended <- leasemq(t, nil, "broker", "drain", "--wait", "1h", "-o", "json", "--addr", b.Addr)
		}()
		awaitDrain(t, c)
		at(t, b, "sent\n", "send", "--topic", "t")
		if r := at(t, b, "", "pop", "--group", "other", "--create", "--topic", "t"); r.stdout != "" || !strings.Contains(r.stderr, "is draining and delivers no messages") {
			t.Errorf("a broker that is drained gives out %q, %s", r.stdout, r.stderr)
		}
		select {
		case r := <-ended:
			t.Fatalf("it ended while a message was held: %+v", r)
		default:
		}
		if _, err := s.Ack(within(t), held.Delivery); err != nil {
			t.Fatal(err)
		}
		r := <-ended
		if line := object(t, r.stdout); r.code != exitOK || line["drained"] != true || !strings.Contains(r.stderr, "1 message is leased") {
			t.Errorf("%+v", r)
		}
		if got := popped(t, b, "g", "t"); got != "" {
			t.Errorf("it gives out %q before it is stopped", got)
		}
		b.stop()
		b.start()
		if got := popped(t, b, "g", "t"); got != "sent" {
			t.Errorf("after the restart it gives out %q", got)
		}
		if log := at(t, b, "", "actions").stdout; !strings.Contains(log, "broker drain") {
			t.Errorf("the log of actions has no drain:\n%s", log)
		}
	})
}

// A drain that ends without success says who holds what, and leaves a broker that gives out messages.
func TestDrainThatFailsEnds(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "a\nb\n", "send", "--topic", "t")
		c := dial(t, b)
		s, err := c.Register(within(t), "g", client.RegisterOptions{ConsumerID: "slow one", ClientInfo: "worker 7", Create: true})
		if err != nil {
			t.Fatal(err)
		}
		if batch, err := s.Pop(within(t), client.PopOptions{Topic: "t", Max: 2}); err != nil || len(batch.Deliveries) == 0 {
			t.Fatal(batch, err)
		}
		r := leasemq(t, nil, "broker", "drain", "--wait", "0s", "--addr", b.Addr)
		if r.code != exitError || !strings.Contains(r.stderr, "still leased after") {
			t.Errorf("%+v", r)
		}
		if fields := strings.Fields(r.stdout); !strings.Contains(strings.Join(fields, " "), "OLDEST g slow one worker 7 ") {
			t.Errorf("it does not say who holds what:\n%s", r.stdout)
		}
		if got := popped(t, b, "after", "t"); got == "" {
			t.Error("the broker gives out nothing after a drain that failed")
		}

		ctx, interrupt := context.WithCancel(t.Context())
		var stdout, stderr bytes.Buffer
		ended := make(chan int, 1)
		go func() { ended <- run(ctx, t, []string{"broker", "drain", "--addr", b.Addr}, nil, &stdout, &stderr) }()
		awaitDrain(t, c)
		interrupt()
		if code := <-ended; code != exitError || !strings.Contains(stderr.String(), "interrupted") {
			t.Errorf("interrupted: exit code %d, %s", code, &stderr)
		}
		if got := popped(t, b, "interrupted", "t"); got == "" {
			t.Error("the broker gives out nothing after a drain that was interrupted")
		}

		if err := plumbing.PrepareStop(within(t), c, time.Hour); err != nil {
			t.Fatal(err)
		}
		if r := at(t, b, "", "broker", "drain", "--cancel"); r.stderr != "the broker delivers messages again\n" {
			t.Errorf("--cancel says %q", r.stderr)
		}
		if got := popped(t, b, "cancelled", "t"); got == "" {
			t.Error("the broker gives out nothing after --cancel")
		}
	})
}
