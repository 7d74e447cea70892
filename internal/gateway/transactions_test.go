package gateway

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
)

const (
	commit   = wire.EndTransactionRequest_COMMIT
	rollBack = wire.EndTransactionRequest_ROLL_BACK
)

func (c *testClient) half(body string) *wire.Message {
	m := c.message(body)
	m.Header.Kind, m.Properties = wire.Kind_TRANSACTIONAL, map[string]string{"order": body}
	return m
}

func (c *testClient) end(transaction string, decision wire.EndTransactionRequest_Decision) *wire.Status {
	c.w.Helper()
	return c.call("EndTransaction",
		&wire.EndTransactionRequest{Topic: named(testTopic), Transaction: transaction, Decision: decision})
}

func TestFirstDecisionOnATransactionStands(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.client("a")
		committed, rolledBack := c.send(c.half("committed")).Transaction, c.send(c.half("rolled back")).Transaction
		w.wantOK(c.end(committed, wire.EndTransactionRequest_UNDECIDED))
		w.wantBodies(c.receive(time.Hour, 5*time.Second))
		for range 3 { // at once, and after the commit has taken effect
			w.wantOK(c.end(committed, commit))
			w.wantOK(c.end(rolledBack, rollBack))
			w.wantStatus(c.end(committed, rollBack), wire.Code_BAD_TRANSACTION, "released")
			w.wantStatus(c.end(rolledBack, commit), wire.Code_BAD_TRANSACTION, "rolled back")
			time.Sleep(2 * time.Second)
		}
		c.receiveOne(time.Hour, "committed")
		w.wantBodies(c.receive(time.Hour, 5*time.Second))
		w.wantStatus(c.end("nonsense", commit), wire.Code_BAD_TRANSACTION, "")
	})
}

func TestOpenTransactionIsCheckedAfterItsProducerAndGatewayHaveDied(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		sender := g.client("sender")
		half, delayed := sender.half("open"), sender.message("delayed")
		delayed.Header.DeliverAt = timestamppb.New(time.Now().Add(bridge.TransactionDelay - time.Minute))
		sender.send(half)
		sender.send(delayed)
		began := time.Now()
		g.kill()

		heir := w.startGateway(nil).client("heir")
		_, checks := heir.start(producerSettings())
		var check *wire.Command_TransactionCheck
		for i := range 2 { // the first check gets no answer
			select {
			case check = <-checks:
			case <-time.After(2 * DefaultTransactionCheck):
				w.Fatalf("check %d did not come", i+1)
			}
			m := check.Message
			if m.Header.Id != half.Header.Id || string(m.Body) != "open" || m.Properties["order"] != "open" {
				w.Fatalf("the producer was asked about %v", m)
			}
			if age := time.Since(began); age < time.Duration(i+1)*DefaultTransactionCheck {
				w.Errorf("check %d came after only %v", i+1, age)
			}
		}
		w.wantOK(heir.end(check.Transaction, commit))
		heir.receiveOne(time.Hour, "open")
		if time.Sleep(time.Minute); len(checks) > 0 {
			w.Errorf("the producer was asked again: %v", <-checks)
		}
	})
}

func (w *world) wantDelayed(want uint64) {
	w.Helper()
	got, err := admin.CountDelayed(w.Context(), w.admin, testTopic)
	if w.check(err); got != want {
		w.Fatalf("there are %d delayed messages, want %d", got, want)
	}
}

func TestRollbackOfACheckWaitsForTheSenderAndSurvivesTheGateway(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.client("sender")
		_, checks := c.start(producerSettings())
		transactions := map[string]string{}
		for _, body := range []string{"slow", "failed", "abandoned"} {
			transactions[body] = c.send(c.half(body)).Transaction
		}
		lookalike := c.message("delayed until the time that marks a rollback")
		lookalike.Header.DeliverAt = timestamppb.New(time.Now().Add(bridge.TransactionDelay - 12*time.Hour))
		c.send(lookalike)
		_, err := w.admin.Producer(client.ProducerOptions{}).Send(w.Context(),
			&client.Message{Topic: testTopic, Delay: bridge.TransactionDelay - 12*time.Hour}) // the same as a delay
		w.check(err)
		for range transactions {
			w.wantOK(c.end((<-checks).Transaction, rollBack))
		}
		g.kill()

		g = w.startGateway(nil)
		c = g.client("sender")
		_, checks = c.start(producerSettings())
		if time.Sleep(time.Minute); len(checks) > 0 {
			w.Errorf("the producer was asked again: %v", <-checks)
		}
		w.wantOK(c.end(transactions["slow"], commit))
		w.wantOK(c.end(transactions["failed"], rollBack))
		g.wantStored("slow")
		g.kill()

		g = w.startGateway(nil) // no producer connects to this one
		time.Sleep(13 * time.Minute)
		w.wantDelayed(3)
		time.Sleep(2 * time.Minute)
		w.wantDelayed(2)
		w.wantStatus(g.client("sender").end(transactions["abandoned"], commit), wire.Code_BAD_TRANSACTION, "rolled back")
	})
}

func TestDeferredRollbackLooksLikeAnOpenTransactionToVersion07(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.client("sender")
		_, checks := c.start(producerSettings())
		sent := c.send(c.half("rolled back")).Transaction
		w.wantOK(c.end((<-checks).Transaction, rollBack))

		// A gateway looks at the messages in this list that have no calendar time.
		const checkWindow = 30 * 24 * time.Hour
		var listed []*admin.DelayedInfo
		for x, err := range admin.ListDelayed(w.Context(), w.admin, testTopic, admin.DelayedQuery{From: time.Now().Add(bridge.TransactionDelay - checkWindow)}) {
			w.check(err)
			listed = append(listed, x)
		}
		if len(listed) != 1 || listed[0].Calendar || listed[0].ID.String() == sent {
			w.Errorf("got %+v, want one rescheduled message without a calendar time", listed)
		}
	})
}

func TestSenderOverridesTheRollbackOfACheckIfTheClocksDiffer(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		w.stopBroker()
		w.clockOffset = -3 * time.Hour
		w.startBroker()
		c := w.startGateway(nil).client("sender")
		_, checks := c.start(producerSettings())
		sent := c.send(c.half("committed late")).Transaction
		w.wantOK(c.end((<-checks).Transaction, rollBack))
		w.wantOK(c.end(sent, commit))
		c.receiveOne(time.Hour, "committed late")
	})
}

func TestRollbackOfALateCheckIsCompleted(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.client("sender")
		c.send(c.half("checked late"))
		time.Sleep(2 * time.Hour)
		_, checks := c.start(producerSettings())
		w.wantOK(c.end((<-checks).Transaction, rollBack))
		time.Sleep(2 * time.Minute)
		w.wantDelayed(0)
	})
}

const overAYear = 400 * 24 * time.Hour

// restartBroker starts the broker again, with a wall clock that is ahead of that of the gateways by offset.
func (w *world) restartBroker(offset time.Duration) {
	w.stopBroker()
	w.clockOffset = offset
	w.startBroker()
	time.Sleep(10 * time.Second) // the clients connect again
}

func TestTransactionThatWasNeverCommittedBecomesADeadLetter(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		ctx, c := w.Context(), g.client("sender")
		w.check(w.admin.CreateTopicWith(ctx, testTopic, client.TopicOptions{Queues: 1}))
		_, checks := c.start(producerSettings())
		c.send(c.half("rolled back by a check"))
		w.wantOK(c.end((<-checks).Transaction, rollBack))
		c.send(c.half("open"))
		w.wantOK(c.end(c.send(c.half("committed")).Transaction, commit))
		_, err := w.admin.Producer(client.ProducerOptions{}).Send(ctx,
			&client.Message{Topic: testTopic, Body: []byte("delayed"), Delay: client.MaxDelay, Properties: []client.Property{{Name: "a"}}})
		w.check(err)
		w.createGroup(func(*client.GroupOptions) {})
		w.restartBroker(overAYear)

		s, err := w.admin.Register(ctx, testGroup, client.RegisterOptions{})
		w.check(err)
		batch, err := s.Pop(ctx, client.PopOptions{Topic: testTopic, Max: 10, Invisible: time.Hour})
		w.check(err)
		var got []string
		for _, d := range batch.Deliveries {
			body, _ := d.Body()
			got = append(got, string(body))
		}
		if slices.Sort(got); !slices.Equal(got, []string{"committed", "delayed"}) || w.deadLetters() != 2 {
			w.Fatalf("a leasemq consumer got %q, and %d messages are dead", got, w.deadLetters())
		}
		retried, err := w.admin.RetryDead(ctx, testGroup, client.DeadQuery{Error: "never committed"}, client.DeadOptions{})
		w.check(err)
		batch, err = s.Pop(ctx, client.PopOptions{Topic: testTopic, Max: 10, Invisible: time.Hour})
		if w.check(err); len(batch.Deliveries) != 2 {
			w.Errorf("got %d messages after the retry %+v, want 2", len(batch.Deliveries), retried)
		}
	})
}

func TestCommittedTransactionIsDeliveredAfterAYear(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.restartBroker(-overAYear)
		c := g.client("sender")
		w.wantOK(c.end(c.send(c.half("committed")).Transaction, commit))
		w.restartBroker(0)
		c.receiveOne(time.Hour, "committed")
	})
}
