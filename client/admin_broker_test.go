package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// shownAction is what a test compares of an action.
func shownAction(x *admin.Action) string {
	s := fmt.Sprintf("%s topic=%s group=%s messages=%d", x.Name, x.Topic, x.Group, x.Messages)
	if x.Requests != 1 {
		s += fmt.Sprintf(" requests=%d", x.Requests)
	}
	if x.ConsumerID != "" {
		s += " consumer=" + x.ConsumerID
	}
	if x.Details != "" {
		s += " [" + x.Details + "]"
	}
	if x.Status != client.StatusOK {
		s += " " + x.Status.String()
	}
	return s
}

func actionsOf(t *testing.T, c *client.Client, f admin.ActionFilter) (list []*admin.Action) {
	t.Helper()
	for x, err := range admin.Actions(t.Context(), c, f) {
		if err != nil {
			t.Fatal(err)
		}
		list = append(list, x)
	}
	return list
}

// TestEveryActionIsNoted does everything that changes something for others, and nothing of what a worker does with its
// own messages is among it.
func TestEveryActionIsNoted(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		operator, err := client.Dial(t.Context(), "broker", client.Options{Dialer: h.server.Dial, ClientInfo: "ada at desk-2"})
		if err != nil {
			t.Fatal(err)
		}
		defer operator.Close()
		worker, _ := h.process()
		defer worker.Close()
		ctx := t.Context()
		ok := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		var want []string
		// does has the operator do something. Entries of the same time would come in any order.
		does := func(entry string, do func() error) {
			t.Helper()
			time.Sleep(time.Millisecond)
			if err := do(); err != nil && !strings.Contains(entry, "_") {
				t.Fatalf("%s: %v", entry, err)
			}
			want = append(want, entry)
		}
		does("topic create topic=orders group= messages=0 [--queues 1]", func() error { return operator.CreateTopicWith(ctx, "orders", client.TopicOptions{Queues: 1}) })
		does("topic create topic=orders group= messages=0 [--queues 1] TOPIC_EXISTS", func() error { return operator.CreateTopicWith(ctx, "orders", client.TopicOptions{Queues: 1}) })
		does("topic update topic=orders group= messages=0 [--queues 2 --unique-for 10m]", func() error {
			return operator.UpdateTopicWith(ctx, "orders", client.TopicOptions{Queues: 2, UniqueKeyFor: 10 * time.Minute})
		})
		does("group create topic= group=billing messages=0 [--back-off none --max-failures 1]", func() error {
			return plumbing.CreateGroup(ctx, operator, "billing", protocol.GroupRules{MaxFailures: 1, BackOff: protocol.BackOffNone})
		})
		does("group update topic= group=billing messages=0 [--invisible 1m --max-renewals 7]", func() error {
			return plumbing.UpdateGroup(ctx, operator, "billing", protocol.GroupRules{InvisibleMs: 60_000, MaxRenewals: 7})
		})
		does("group update topic= group=billing messages=0 [--max-renewals -1 --max-total 0 --back-off exponential --max-failures -1 --hold forever --pause 0]", func() error {
			return plumbing.UpdateGroup(ctx, operator, "billing", protocol.GroupRules{
				MaxRenewals: protocol.UnlimitedRenewals, MaxTotalMs: protocol.UnlimitedTotal, BackOff: protocol.BackOffExponentialAgain, MaxFailures: 255,
				HoldMs: protocol.HoldForever, PauseMs: protocol.EndPause,
			})
		})
		does("group update topic= group=billing messages=0 [--back-off none --max-failures 1]", func() error {
			return plumbing.UpdateGroup(ctx, operator, "billing", protocol.GroupRules{MaxFailures: 1, BackOff: protocol.BackOffNone})
		})
		does("group pause topic= group=billing messages=0", func() error { return admin.PauseGroup(ctx, operator, "billing", 0) })
		does("group pause topic= group=billing messages=0 [--for 1h]", func() error { return admin.PauseGroup(ctx, operator, "billing", time.Hour) })
		does("group resume topic= group=billing messages=0", func() error { return admin.ResumeGroup(ctx, operator, "billing") })

		p := worker.Producer(client.ProducerOptions{})
		var ids []client.MessageID
		for range 4 {
			sent, err := p.Send(ctx, &client.Message{Topic: "orders", Key: "k", Body: []byte("x")})
			ok(err)
			ids = append(ids, sent.ID)
		}
		s, err := worker.Register(ctx, "billing", client.RegisterOptions{ConsumerID: "worker-2"})
		ok(err)
		batch, err := s.Pop(ctx, client.PopOptions{Topic: "orders", Max: 4, Await: time.Second})
		ok(err)
		if len(batch.Deliveries) != 4 {
			t.Fatalf("%d messages", len(batch.Deliveries))
		}
		does("lease extend topic=orders group=billing messages=1 consumer=worker-2 [--by 10m]", func() error {
			_, err := admin.ExtendLease(ctx, operator, "billing", ids[0], 0, 10*time.Minute, false)
			return err
		})
		does("lease release topic=orders group=billing messages=2 requests=2 consumer=worker-2", func() error {
			_, err := admin.ReleaseLease(ctx, operator, "billing", ids[0], 0)
			ok(err)
			_, err = admin.ReleaseLease(ctx, operator, "billing", ids[1], 0)
			return err
		})
		does("lease release topic=orders group=billing messages=0 NOT_LEASED", func() error {
			_, err := admin.ReleaseLease(ctx, operator, "billing", ids[1], 0)
			return err
		})
		does("message cancel topic=orders group=billing messages=1", func() error {
			_, err := operator.CancelJob(ctx, client.JobRef{ID: ids[1], Group: "billing"})
			return err
		})
		_, err = s.Ack(ctx, batch.Deliveries[2])
		ok(err)
		does("session fence topic= group=billing messages=1 consumer=worker-2", func() error {
			_, err := admin.FenceSession(ctx, operator, "", s.ID())
			return err
		})

		// What is left fails: two dead letters.
		ended := make(chan error)
		working, stop := context.WithCancel(ctx)
		failed := make(chan struct{}, 10)
		go func() {
			ended <- worker.Consumer("billing", "orders", client.ConsumerOptions{Workers: 1}).Run(working, func(context.Context, *client.Delivery) error {
				failed <- struct{}{}
				return errors.New("no route to host")
			})
		}()
		<-failed
		<-failed
		time.Sleep(10 * time.Second)
		stop()
		<-ended
		does("dlq retry topic=orders group=billing messages=1", func() error {
			_, err := operator.RetryDead(ctx, "billing", client.DeadQuery{ID: ids[0]}, client.DeadOptions{})
			return err
		})
		does("dlq drop topic=orders group=billing messages=1", func() error {
			_, err := operator.DropDead(ctx, "billing", client.DeadQuery{ID: ids[3]}, client.DeadOptions{})
			return err
		})

		later, err := p.Send(ctx, &client.Message{Topic: "orders", Body: []byte("x"), Delay: time.Hour})
		ok(err)
		delayed, _ := later.Delayed()
		does("delay reschedule topic=orders group= messages=1", func() error {
			moved, err := operator.Reschedule(ctx, "orders", delayed, 2*time.Hour, time.Time{})
			delayed = moved.ID
			return err
		})
		does("delay recall topic=orders group= messages=1", func() error {
			_, err := clienthook.Of(operator).Recall(ctx, "orders", delayed)
			return err
		})
		does("delay recall topic=orders group= messages=0 NOT_PENDING", func() error {
			_, err := clienthook.Of(operator).Recall(ctx, "orders", delayed)
			return err
		})
		does("topic purge topic=orders group= messages=4", func() error { return admin.PurgeTopic(ctx, operator, "orders") })
		does("topic delete topic=orders group= messages=0", func() error { return admin.DeleteTopic(ctx, operator, "orders") })
		does("group delete topic= group=billing messages=0", func() error { return admin.DeleteGroup(ctx, operator, "billing") })
		does("group delete topic= group=billing messages=0 GROUP_NOT_FOUND", func() error { return admin.DeleteGroup(ctx, operator, "billing") })

		// Implicit actions: creation by the first request that needs it, and fencing by a new registration.
		does("topic create topic=new group= messages=0 [by the first SEND]", func() error {
			_, err := operator.Producer(client.ProducerOptions{Create: true}).Send(ctx, &client.Message{Topic: "new", Body: []byte("x")})
			return err
		})
		does("group create topic= group=new messages=0 [by the first REGISTER]", func() error {
			_, err := operator.Register(ctx, "new", client.RegisterOptions{ConsumerID: "twin", Create: true})
			return err
		})
		does("session fence topic= group=new messages=0 consumer=twin [by a newer consumer with the same id]", func() error {
			_, err := operator.Register(ctx, "new", client.RegisterOptions{ConsumerID: "twin"})
			return err
		})

		for _, when := range []string{"at once", "later"} {
			got := actionsOf(t, operator, admin.ActionFilter{})
			if len(got) != len(want) {
				t.Errorf("%s: %d actions, not %d", when, len(got), len(want))
			}
			for i, x := range got {
				if j := len(want) - 1 - i; j >= 0 && shownAction(x) != want[j] {
					t.Errorf("%s: %s\nnot %s", when, shownAction(x), want[j])
				}
				if x.ClientInfo != "ada at desk-2" || x.Address == "" || time.Since(x.Time) > time.Minute || (x.Status == client.StatusOK) != (x.Error == "") &&
					x.Status != client.StatusNotPending {
					t.Errorf("%s: %+v", when, x)
				}
			}
			time.Sleep(5 * time.Second)
		}
		if got := actionsOf(t, operator, admin.ActionFilter{Group: "billing", Topic: "orders", Max: 3}); len(got) != 3 || got[0].Name != "dlq drop" {
			t.Errorf("of a group and a topic: %d", len(got))
		}
		time.Sleep(2 * time.Minute)
		if err := admin.PurgeTopic(ctx, operator, "new"); err != nil {
			t.Fatal(err)
		}
		if got := actionsOf(t, operator, admin.ActionFilter{Within: time.Minute}); len(got) != 1 || got[0].Name != "topic purge" || got[0].Messages != 1 {
			t.Errorf("of the last minute: %d", len(got))
		}
	})
}

// What a busy program did is written later than what others did after it. The newest action is the first all the same.
func TestNewestActionIsFirst(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		busy, _ := h.process()
		defer busy.Close()
		operator, _ := h.process()
		defer operator.Close()
		for i := range 20 {
			if err := busy.CreateTopicWith(t.Context(), fmt.Sprint("topic-", i), client.TopicOptions{Queues: 1}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute / 2)
		}
		if err := busy.CreateTopicWith(t.Context(), "last", client.TopicOptions{Queues: 1}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if err := admin.DeleteTopic(t.Context(), operator, "last"); err != nil {
			t.Fatal(err)
		}
		for range 3 {
			if got := actionsOf(t, operator, admin.ActionFilter{Max: 1}); len(got) != 1 || got[0].Name != "topic delete" {
				t.Errorf("the newest: %s", shownAction(got[0]))
			}
			time.Sleep(2 * time.Minute)
		}
	})
}

func TestZeroTopicOptionsGiveTheDefaultQueues(t *testing.T) {
	c := brokertest.Start(t)
	must(t, c.CreateTopicWith(t.Context(), "orders", client.TopicOptions{}))
	if topics, err := c.ListTopics(t.Context()); err != nil || len(topics) != 1 || topics[0].Queues != 8 {
		t.Errorf("got the topics %+v and %v, want one with 8 queues", topics, err)
	}
}
