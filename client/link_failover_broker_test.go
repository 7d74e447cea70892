package client_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/protocol"
)

// frozenProxy is a connection through a proxy that does not tell the broker when the client closes it.
type frozenProxy struct{ net.Conn }

func (p frozenProxy) Close() error { return p.SetDeadline(time.Unix(1, 0)) }

func TestARequestOfAnOlderConnectionTakesNoEffect(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		ctx := t.Context()
		var first net.Conn
		c, err := client.Dial(ctx, "broker", client.Options{
			Logger: slog.New(slog.DiscardHandler),
			Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
				conn, err := h.server.Dial(ctx, addr)
				if first == nil {
					first = conn
					return frozenProxy{conn}, err
				}
				return conn, err
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		defer first.Close()
		h.sendFrom(c, "jobs", 0, 1)
		h.server.Hold(brokertest.ToBroker, protocol.OpPurgeTopic)
		if err := admin.PurgeTopic(ctx, c, "jobs"); !errors.Is(err, client.ErrOutcomeUnknown) {
			t.Fatalf("the purge has ended with %v", err)
		}
		h.sendFrom(c, "jobs", 1, 5)
		h.server.Pass(brokertest.ToBroker, protocol.OpPurgeTopic)
		synctest.Wait()
		s, err := c.Register(ctx, "g", client.RegisterOptions{Create: true})
		if err != nil {
			t.Fatal(err)
		}
		batch, err := s.Pop(ctx, client.PopOptions{Topic: "jobs", Max: 10})
		if err != nil {
			t.Fatal(err)
		}
		if n := len(batch.Deliveries); n != 6 {
			t.Errorf("the topic has %d of 6 messages", n)
		}
	})
}

// After an orderly close, the operating system would go on transmitting the request until a partition has ended.
func TestCloseDiscardsAChangeThatWasGivenUp(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, giveUp := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		defer giveUp()
		conn, err := l.Accept()
		if err != nil {
			ended <- err
			return
		}
		defer conn.Close()
		for head := make([]byte, protocol.HeaderBytes); err == nil; {
			if _, err = io.ReadFull(conn, head); err == nil {
				h, _ := protocol.ParseHeader(head)
				if h.Opcode == protocol.OpHello {
					answer := protocol.BeginFrame(nil, protocol.Header{Opcode: h.Opcode, Flags: protocol.FlagAnswer, RequestID: h.RequestID})
					features := protocol.Features &^ (protocol.FeatureLogin | protocol.FeatureCluster)
					answer = (&protocol.HelloAnswer{Version: protocol.NewestVersion, Features: features, CreditBytes: 1 << 20}).Append(answer)
					protocol.EndFrame(answer, 0)
					_, _ = conn.Write(answer)
				}
				if _, err = io.CopyN(io.Discard, conn, int64(h.BodyLen)); h.Opcode == protocol.OpPurgeTopic {
					giveUp()
				}
			}
		}
		ended <- err
	}()
	c, err := client.Dial(ctx, l.Addr().String(), client.Options{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	if err := admin.PurgeTopic(ctx, c, "jobs"); !errors.Is(err, client.ErrOutcomeUnknown) {
		t.Errorf("the purge has ended with %v", err)
	}
	c.Close()
	if err := <-ended; !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the broker's side ended with %v, want a reset", err)
	}
}
