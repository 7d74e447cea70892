package client_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/mmaplog"
)

func TestPeekDelayedReadsOnlyPendingMessages(t *testing.T) {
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
		c, err := client.Dial(ctx, "broker", client.Options{Dialer: server.Dial})
		check(err)
		defer c.Close()
		producer := c.Producer(client.ProducerOptions{Create: true})
		send := func(topic, body string, delay time.Duration) client.DelayedID {
			result, err := producer.Send(ctx, &client.Message{
				Topic: topic, Body: []byte(body), Delay: delay, Properties: []client.Property{{Name: "of", Value: body}},
			})
			check(err)
			id, _ := result.Delayed()
			return id
		}
		found := func(id client.DelayedID, want string) {
			t.Helper()
			m, err := c.PeekDelayed(ctx, "jobs", id)
			check(err)
			body, err := m.Body()
			check(err)
			if property, _ := m.Property("of"); string(body) != want || property != want || m.ID != id.ID {
				t.Errorf("got %v with body %q and property %q, want %q", m, body, property, want)
			}
		}
		missing := func(what string, id client.DelayedID) {
			t.Helper()
			if _, err := c.PeekDelayed(ctx, "jobs", id); !errors.Is(err, client.ErrNotPending) {
				t.Errorf("%s: got %v, want ErrNotPending", what, err)
			}
		}

		soon, moved := send("jobs", "soon", time.Second), send("jobs", "moved", time.Hour)
		recalled := send("jobs", "recalled", time.Hour)
		found(soon, "soon")
		found(recalled, "recalled")
		missing("a message of another topic", send("other", "secret", time.Hour))
		missing("an id that was made up", client.DelayedID{Handle: 1})

		check(producer.Recall(ctx, "jobs", recalled))
		missing("a recalled message", recalled)
		now, err := c.Reschedule(ctx, "jobs", moved, 2*time.Hour, time.Time{})
		check(err)
		missing("the old id of a rescheduled message", moved)
		found(now.ID, "moved")
		time.Sleep(3 * time.Second)
		missing("a ready message", soon)
		check(admin.PurgeTopic(ctx, c, "jobs"))
		missing("a purged message", now.ID)
	})
}

func TestANegativeDelayMeansNow(t *testing.T) {
	ctx, c := t.Context(), brokertest.Start(t)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	session, err := c.Register(ctx, "g", client.RegisterOptions{Create: true})
	check(err)
	pop := func(want client.MessageID) *client.Delivery {
		t.Helper()
		batch, err := session.Pop(ctx, client.PopOptions{Topic: "t", Max: 1, Await: time.Minute})
		check(err)
		if len(batch.Deliveries) != 1 || batch.Deliveries[0].ID != want {
			t.Fatalf("popped %v, want %v", batch.Deliveries, want)
		}
		return batch.Deliveries[0]
	}
	producer := c.Producer(client.ProducerOptions{Create: true})

	late, err := producer.Send(ctx, &client.Message{Topic: "t", Delay: -time.Hour})
	check(err)
	if _, isDelayed := late.Delayed(); isDelayed {
		t.Error("the late message is delayed")
	}
	check(session.Release(ctx, pop(late.ID), -time.Hour))
	check(session.Release(ctx, pop(late.ID), time.Millisecond))
	_, err = session.ChangeInvisible(ctx, []client.Change{{Delivery: pop(late.ID), Cause: client.CauseFailed, Invisible: -time.Hour}})
	check(err)
	pop(late.ID)

	moved, err := producer.Send(ctx, &client.Message{Topic: "t", Delay: time.Hour})
	check(err)
	id, _ := moved.Delayed()
	_, err = c.Reschedule(ctx, "t", id, -time.Hour, time.Time{})
	check(err)
	pop(moved.ID)
}
