package main

import (
	"io"
	"net"
	"sync"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// A command that starts while the broker stops waits for the next one, as it does when nobody listens.
func TestACommandMeetsABrokerThatStops(t *testing.T) {
	b := startBroker(t, t.TempDir(), "")
	goodbye := protocol.BeginFrame(nil, protocol.Header{Opcode: protocol.OpGoodbye, Flags: protocol.FlagPush, Status: protocol.Draining})
	goodbye = (&protocol.ErrorBody{Message: "the broker is stopping"}).Append(goodbye)
	protocol.EndFrame(goodbye, 0)
	for name, says := range map[string][]byte{"it says so": goodbye, "it closes, as the TLS port does": nil} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		var serving sync.WaitGroup
		serving.Go(func() {
			for n := 0; ; n++ {
				c, err := l.Accept()
				if err != nil {
					return
				}
				if n == 0 {
					c.Write(says)
					c.(*net.TCPConn).CloseWrite()
					io.Copy(io.Discard, c)
				} else if next, err := net.Dial("tcp", b.Addr); err == nil {
					serving.Go(func() { io.Copy(c, next) })
					io.Copy(next, c)
					next.Close()
				}
				c.Close()
			}
		})
		if r := leasemq(t, nil, "send", "--topic", "jobs", "--addr", l.Addr().String(), "x"); r.code != exitOK {
			t.Errorf("%s: exit code %d, %s", name, r.code, r.stderr)
		}
		l.Close()
		serving.Wait()
	}
}
