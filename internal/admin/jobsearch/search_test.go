package jobsearch

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// withDelayedNeedle runs f with a broker that has one ready message, and the message "needle", which is due in a minute.
func withDelayedNeedle(t *testing.T, f func(*testing.T, *brokertest.Server, *client.Client)) {
	synctest.Test(t, func(t *testing.T) {
		e, err := broker.Open(broker.Options{
			Dir: t.TempDir(), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 4 << 20, RingBytes: 4 << 20,
			Clock: brokertest.NewClock(),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer e.Close()
		server := brokertest.New(e)
		defer server.Close()
		c, err := client.Dial(t.Context(), "broker", client.Options{Dialer: server.Dial, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		producer := c.Producer(client.ProducerOptions{Create: true})
		for _, m := range []*client.Message{{Topic: "t", Body: []byte("hay")}, {Topic: "t", Body: []byte("needle"), Delay: time.Minute}} {
			if _, err := producer.Send(t.Context(), m); err != nil {
				t.Fatal(err)
			}
		}
		f(t, server, c)
	})
}

func TestSearchFindsAJobThatBecomesDueWhileItRuns(t *testing.T) {
	withDelayedNeedle(t, func(t *testing.T, _ *brokertest.Server, c *client.Client) {
		slowReader := func(r *Result) error {
			if r.Read == 1 {
				time.Sleep(2 * time.Minute)
			}
			return nil
		}
		r, err := Search(t.Context(), c, Query{Text: "needle", Max: 10, Report: slowReader, AnswerWithin: time.Second})
		if err != nil || len(r.Matches) != 1 {
			t.Errorf("got %+v, %v; want one match", r, err)
		}
	})
}

func TestSearchEndsWhenAnyAnswerIsLate(t *testing.T) {
	for _, op := range []protocol.Opcode{protocol.OpListTopics, protocol.OpListTasks, protocol.OpPeek, protocol.OpFindDelayed} {
		withDelayedNeedle(t, func(t *testing.T, server *brokertest.Server, c *client.Client) {
			server.Hold(brokertest.ToClients, op)
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			began := time.Now()
			_, err := Search(ctx, c, Query{Text: "needle", Max: 10, AnswerWithin: time.Second})
			if took := time.Since(began); !errors.Is(err, context.DeadlineExceeded) || took != time.Second {
				t.Errorf("without an answer to %v, the search ended after %v with %v", op, took, err)
			}
		})
	}
}
