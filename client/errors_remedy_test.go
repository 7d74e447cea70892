package client

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func TestTheRemedyOfARefusalDoesNotDependOnItsMessage(t *testing.T) {
	for _, x := range []struct {
		version uint8
		status  protocol.Status
		reason  protocol.Reason
		want    string
	}{
		{3, protocol.TopicNotFound, protocol.ReasonNone, `other words; to create it, run "leasemq topic create orders", or set Create in leasemq's Go client`},
		{3, protocol.Unsupported, protocol.ReasonUnknownOpcode, "UNSUPPORTED: other words; the broker is older than this client, and does not know the call"},
		{3, protocol.Unsupported, protocol.ReasonNone, "UNSUPPORTED: other words"},
		{2, protocol.Unsupported, protocol.ReasonNone, "other words; the broker is older than this client, and may not know the call"},
	} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			b.set(func() { b.hello.Version = x.version })
			c, p := b.client(Options{})
			wait := sending(c.Producer(ProducerOptions{}), t.Context(), &Message{Topic: "orders"})
			p.answer(p.expect(protocol.OpSend, nil), x.status, &protocol.ErrorBody{Message: "other words", Reason: x.reason})
			if _, err := wait(); err == nil || !strings.HasSuffix(err.Error(), x.want) {
				t.Errorf("got %v, want %q at its end", err, x.want)
			}
		})
	}
}

func TestARefusalByAnOlderBrokerNamesTheRulesThatItLacks(t *testing.T) {
	for flags, o := range map[string]GroupOptions{
		"keep-results":               {KeepResults: time.Hour},
		"max-running":                {MaxRunning: 3, MaxPerKey: 2},
		"burst, key-burst":           {MaxRate: 9, Burst: 2, MaxKeyRate: 9, KeyBurst: 2},
		"budget, budget-per":         {Budget: 100, BudgetPer: time.Minute},
		"key-budget, key-budget-per": {KeyBudget: 100, KeyBudgetPer: time.Minute},
	} {
		for op, request := range map[protocol.Opcode]func(*Client) error{
			protocol.OpPutRules:    func(c *Client) error { return c.CreateGroupWith(context.Background(), "g", o) },
			protocol.OpUpdateGroup: func(c *Client) error { return c.UpdateGroupWith(context.Background(), "g", o) },
		} {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				b.set(func() { b.hello.Version = 2 })
				c, p := b.client(Options{})
				result := make(chan error, 1)
				go func() { result <- request(c) }()
				p.refuse(p.expect(op, nil), protocol.Unsupported, "groups with rule 37: not served by this broker")
				err := within(result)
				wantErr(t, err, ErrUnsupported)
				if want := "version 0.13 or later: " + flags + ";"; !strings.Contains(err.Error(), want) {
					t.Errorf("got %v, want %q in it", err, want)
				}
			})
		}
	}
}

func TestARefusedDeclarationNamesTheRuleThatTheBrokerLacks(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, _ := b.client(Options{})
		k := c.Consumer("g", "t", ConsumerOptions{GroupOptions: GroupOptions{MaxRunning: 3}, Create: true})
		x := c.link.newCall(protocol.OpDeclare, 0, 1<<minFrameClass)
		defer c.link.free(x)
		x.frame.b = k.declaration(0).Append(x.frame.b)
		refusal := &StatusError{Status: StatusUnsupported}
		refusal.suggestRemedy(x, 2)
		if want := "version 0.13 or later: max-running;"; !strings.Contains(refusal.Message, want) {
			t.Errorf("got %q, want %q in it", refusal.Message, want)
		}
	})
}
