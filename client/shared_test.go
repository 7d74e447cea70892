package client_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/mmaplog"
)

func TestSharedSessionOutlivesItsProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		e, err := broker.Open(broker.Options{
			Dir: t.TempDir(), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 1 << 20, RingBytes: 4 << 20,
			Clock: brokertest.NewClock(),
		})
		check(err)
		defer e.Close()
		server := brokertest.New(e)
		defer server.Close()
		join := func(id string) (*client.Client, *client.Session) {
			c, err := client.Dial(ctx, "broker", client.Options{Dialer: server.Dial})
			check(err)
			s, err := c.Register(ctx, "g", client.RegisterOptions{ConsumerID: id, Shared: true, Create: true})
			check(err)
			return c, s
		}
		pop := func(s *client.Session, wait time.Duration) []*client.Delivery {
			b, err := s.Pop(ctx, client.PopOptions{Topic: "jobs", Max: 2, Invisible: time.Hour, Await: wait})
			check(err)
			return b.Deliveries
		}

		c1, first := join("a")
		defer c1.Close()
		_, err = c1.Producer(client.ProducerOptions{Create: true}).SendBatch(ctx, "jobs", []*client.Message{{}, {}})
		check(err)
		held := pop(first, 0)
		if len(held) != 2 {
			t.Fatalf("popped %d messages, want 2", len(held))
		}
		c1.Close()

		c2, second := join("a")
		defer c2.Close()
		if second.ID() != first.ID() {
			t.Fatalf("the second process has session %d, want %d", second.ID(), first.ID())
		}
		if again := pop(second, 2*second.Timeout()); len(again) != 0 {
			t.Fatalf("%d leased messages were delivered again", len(again))
		}
		_, err = second.AckReceipts(ctx, []client.AckEntry{{Receipt: held[0].Receipt}})
		check(err)

		second.Detach()
		c3, other := join("b")
		defer c3.Close()
		if early := pop(other, time.Second); len(early) != 0 {
			t.Fatal("Detach released a lease")
		}
		if late := pop(other, time.Minute); len(late) != 1 || late[0].ID != held[1].ID {
			t.Fatalf("after the session timeout: got %v, want the message that was not acked", late)
		}

		for _, o := range []client.RegisterOptions{{Shared: true}, {Shared: true, ConsumerID: "c", CloseGrace: time.Second}} {
			if _, err := c3.Register(ctx, "g", o); !errors.Is(err, client.ErrInvalid) {
				t.Errorf("Register(%+v) = %v, want ErrInvalid", o, err)
			}
		}
	})
}
