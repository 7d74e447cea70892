package relay

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"testing"

	"github.com/leasemq/leasemq/internal/system/netconn"
	"github.com/leasemq/leasemq/netserver"
	"github.com/leasemq/leasemq/protocol"
)

// endWatcher is a handler that reports its first frame, and how its connection has ended.
type endWatcher struct {
	greeted    chan struct{}
	endedByFIN chan bool
}

func (w endWatcher) Frame(netconn.Peer, protocol.Header, []byte) bool {
	close(w.greeted)
	return true
}

func (w endWatcher) Close(p netconn.Peer) { w.endedByFIN <- netconn.EndedByFIN(p) }

func (endWatcher) Open(netconn.Peer)  {}
func (endWatcher) Flush(netconn.Peer) {}
func (endWatcher) Wake()              {}
func (endWatcher) Drain()             {}
func (endWatcher) Pending() int       { return 0 }

// encrypted hides the socket of a connection, as TLS between the nodes does.
type encrypted struct{ Conn }

func TestTheLeaderGetsFINOnlyFromTheClient(t *testing.T) {
	type path struct {
		client, toLeader *net.TCPConn
		follower         *Relay
	}
	for name, c := range map[string]struct {
		end     func(path)
		wantFIN bool
	}{
		"the client closes":             {func(p path) { p.client.Close() }, true},
		"the client resets":             {func(p path) { _ = p.client.SetLinger(0); p.client.Close() }, false},
		"the follower loses the leader": {func(p path) { p.follower.SetNone() }, false},
		"the follower dies":             {func(p path) { p.toLeader.Close() }, false},
	} {
		for _, peerTLS := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", peer TLS ", peerTLS), func(t *testing.T) {
				w := endWatcher{make(chan struct{}), make(chan bool, 1)}
				leader, follower := start(t, Options{Wait: patience}), start(t, Options{Wait: patience})
				leader.SetLocal(must(netserver.Start(netserver.Options{
					Loops: 1, Logger: slog.New(slog.DiscardHandler), NewHandler: func(func()) netserver.Handler { return w },
				})))
				l := listen()
				defer l.Close()
				toLeader := connect(t, l)
				far := must(l.Accept()).(Conn)
				if peerTLS {
					far = encrypted{far}
				}
				follower.SetRemote(func(_ context.Context, client netip.AddrPort, overTLS bool) (Conn, error) {
					leader.running.Go(func() { leader.Relayed(far, client, overTLS) })
					return toLeader, nil
				})
				client := connect(t, follower.opts.Plain)
				hello := protocol.BeginFrame(nil, protocol.Header{Opcode: protocol.OpHello, RequestID: 1})
				protocol.EndFrame(hello, 0)
				must(client.Write(hello))
				<-w.greeted

				c.end(path{client, toLeader, follower})
				if got := <-w.endedByFIN; got != c.wantFIN {
					t.Errorf("ended by FIN: %t, want %t", got, c.wantFIN)
				}
			})
		}
	}
}
