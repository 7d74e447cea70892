package client

import (
	"strings"
	"testing"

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
