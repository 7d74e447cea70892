package main

import (
	"context"
	"net"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// A command that starts while the broker stops waits for the next one, as it does when nobody listens.
func TestACommandMeetsABrokerThatStops(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		goodbye := protocol.BeginFrame(nil, protocol.Header{Opcode: protocol.OpGoodbye, Flags: protocol.FlagPush, Status: protocol.Draining})
		goodbye = (&protocol.ErrorBody{Message: "the broker is stopping"}).Append(goodbye)
		protocol.EndFrame(goodbye, 0)
		for name, says := range map[string][]byte{"it says so": goodbye, "it closes, as the TLS port does": nil} {
			stopping := fakeServer(t, func(c net.Conn) {
				c.Read(make([]byte, 4096)) // HELLO
				c.Write(says)
			})
			n := networks.get(t)
			addr := n.newAddr()
			n.listen(addr, func(ctx context.Context, _ string) (net.Conn, error) {
				n.listen(addr, b.server.Dial)
				return n.dial(ctx, stopping)
			})
			if r := leasemq(t, nil, "send", "--topic", "jobs", "--addr", addr, "x"); r.code != exitOK {
				t.Errorf("%s: exit code %d, %s", name, r.code, r.stderr)
			}
		}
	})
}
