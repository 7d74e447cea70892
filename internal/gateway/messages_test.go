package gateway

import (
	"crypto/md5"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/protocol"
)

func TestRouteNamesTheEndpointsThatTheClientDialed(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.client("a")
		dialed := &wire.Endpoints{Scheme: 3, Addresses: []*wire.Endpoints_Address{{Host: "balancer", Port: 443}}}
		route, assigned := new(wire.RouteReply), new(wire.AssignmentReply)
		w.check(c.try("QueryRoute", &wire.RouteRequest{Topic: named(testTopic), Endpoints: dialed}, route))
		w.check(c.try("QueryAssignment",
			&wire.AssignmentRequest{Topic: named(testTopic), Group: named(testGroup), Endpoints: dialed}, assigned))
		if len(route.Queues) == 0 || len(assigned.Entries) != len(route.Queues) {
			w.Fatalf("got the route %v and the assignment %v", route, assigned)
		}
		for i, q := range route.Queues {
			if !proto.Equal(q.Server.Endpoints, dialed) || !proto.Equal(q, assigned.Entries[i].Queue) {
				w.Errorf("the route has the queue %v, and the assignment has %v", q, assigned.Entries[i].Queue)
			}
		}
	})
}

func TestSettingsSuitEachClient(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createGroup(func(o *client.GroupOptions) { o.Ordered, o.MaxFailures = true, 4 })
		s, _ := g.client("p").start(producerSettings())
		if s.GetProducer().GetMaxBodyBytes() != protocol.MaxBodyBytes || s.Retries.GetExponential() == nil {
			w.Errorf("a producer got the settings %v", s)
		}
		for _, language := range []string{"PYTHON", languageNode} {
			c := g.client(language)
			c.headers.Set("x-mq-language", language)
			s, _ := c.start(consumerSettings())
			exponential := s.Retries.GetExponential() != nil
			if s.Retries.MaxAttempts != 4 || exponential != (language == languageNode) {
				w.Errorf("a consumer in %s got the settings %v", language, s)
			}
		}
	})
}

func TestEveryFieldArrives(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.consumer("a")
		m := c.message("\x00\xff binary")
		m.Properties = map[string]string{"region": "Zürich", "empty": ""}
		h := m.Header
		h.Tag, h.Keys, h.Trace, h.Encoding = new("paid"), []string{"k 1", "k2"}, new("00-trace"), wire.Header_GZIP
		h.Kind, h.MessageGroup = wire.Kind_FIFO, new("account-7")
		if entry := c.send(m); entry.Id != h.Id {
			w.Errorf("the send returned the id %q, want %q", entry.Id, h.Id)
		}

		got := c.receiveOne(time.Minute, string(m.Body))
		h.Digest = &wire.Header_Digest{Algorithm: wire.Header_Digest_MD5, Hex: fmt.Sprintf("%X", md5.Sum(m.Body))}
		h.Attempt, h.Lease, h.Offset = new(int32(1)), durationpb.New(time.Minute), new(int64(0))
		h.StoredAt, h.Queue, h.Handle = got.Header.StoredAt, got.Header.Queue, got.Header.Handle
		delete(got.Properties, "leasemq-fencing-token")
		if !proto.Equal(got, m) {
			w.Errorf("received %v\nwant %v", got, m)
		}
		w.wantOK(c.ack(got))
		w.wantOK(c.ack(got)) // the client repeats an ack whose reply was lost
		w.wantBodies(c.receive(time.Minute, 2*time.Minute))

		g.wantLog("leasemq group update billing --ordered")
		for _, line := range []string{
			"sent_messages_total 1", "delivered_messages_total 1", "sessions 1",
			`requests_total{code="40401",method="ReceiveMessage"} 1`,
		} {
			g.wantMetric(line)
		}
	})
}

func TestMessageOfANativeProducerArrives(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		sent, err := w.admin.Producer(client.ProducerOptions{Create: true}).Send(w.Context(), &client.Message{
			Topic: testTopic, Body: []byte("native"), Key: "not\xffUTF-8", UniqueKey: "order-1",
		})
		w.check(err)
		h := g.client("a").receiveOne(time.Minute, "native").Header
		if h.Id != sent.ID.String() || h.Keys[0] != "not\uFFFDUTF-8" {
			w.Errorf("received the header %v", h)
		}
	})
}

func TestRepeatedSendIsStoredOnce(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c, other := g.client("a"), w.startGateway(nil).client("a")
		m, half := c.message("once"), c.message("half")
		half.Header.Kind = wire.Kind_TRANSACTIONAL
		c.send(m)
		time.Sleep(time.Second)
		m.Header.BornAt, m.Header.Queue = timestamppb.Now(), 1 // clients set both again for a retry
		other.send(m)
		if first, second := c.send(half), other.send(half); first.Transaction != second.Transaction {
			w.Errorf("one message has the transactions %s and %s", first.Transaction, second.Transaction)
		}
		c.receiveOne(time.Hour, "once")
		w.wantBodies(c.receive(time.Hour, time.Second))
	})
}

func TestDifferentMessagesWithOneIDAreAllStored(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c, base := g.client("a"), g.client("a").message("body")
		edits := []func(*wire.Message){
			func(*wire.Message) {},
			func(m *wire.Message) { m.Body = []byte("other") },
			func(m *wire.Message) { m.Header.Tag = new("x") },
			func(m *wire.Message) { m.Header.Keys = []string{"x"} },
			func(m *wire.Message) { m.Header.Keys = []string{"x", "y"} },
			func(m *wire.Message) { m.Header.MessageGroup = new("x") },
			func(m *wire.Message) { m.Header.Trace = new("x") },
			func(m *wire.Message) { m.Header.Encoding = wire.Header_GZIP },
			func(m *wire.Message) { m.Header.DeliverAt = timestamppb.Now() },
			func(m *wire.Message) { m.Properties = map[string]string{"x": "yz"} },
			func(m *wire.Message) { m.Properties = map[string]string{"xy": "z"} },
		}
		for _, edit := range edits {
			m := proto.CloneOf(base)
			edit(m)
			c.send(m)
		}
		g.client("another thread").send(base)

		// The rollback of one transaction must not take another one with it.
		kept, dropped := c.half("kept"), c.half("dropped")
		kept.Header.Id, dropped.Header.Id = base.Header.Id, base.Header.Id
		transaction := c.send(kept).Transaction
		w.wantOK(c.end(c.send(dropped).Transaction, rollBack))
		w.wantOK(c.end(transaction, commit))

		got := c.receiveAll(receiveRequest(time.Hour, 2*time.Second))
		if len(got) != len(edits)+2 {
			w.Errorf("received %d messages, want %d", len(got), len(edits)+2)
		}
		for _, m := range got {
			if m.Header.Id != base.Header.Id {
				w.Errorf("a message has the id %q, want %q", m.Header.Id, base.Header.Id)
			}
		}
	})
}

func TestMessageOfAnOlderGatewayKeepsItsID(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		const id = "01AABBCCDDEEFF00010B3F000100000001"
		_, err := w.admin.Producer(client.ProducerOptions{Create: true}).Send(w.Context(), &client.Message{
			Topic: testTopic, Body: []byte("old"), UniqueKey: id,
			Properties: []client.Property{{Name: "leasemq-rmq-born", Value: "1 shop"}},
		})
		w.check(err)
		if got := g.client("a").receiveOne(time.Hour, "old").Header.Id; got != id {
			w.Errorf("the message has the id %q, want %q", got, id)
		}
	})
}

func TestEveryDeliveryHasItsFencingToken(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		const property = "leasemq-fencing-token"
		c := g.consumer("a")
		forwarded := c.message("job")
		forwarded.Properties = map[string]string{property: "9223372036854775807"}
		c.send(forwarded)
		for range 2 {
			got := c.receiveOne(time.Second, "job").Properties[property]
			var want []string
			for l, err := range admin.Leases(w.Context(), w.admin, testGroup, admin.LeaseQuery{}) {
				w.check(err)
				want = append(want, fmt.Sprint(l.Token))
			}
			if !slices.Equal([]string{got}, want) {
				w.Errorf("the message has the token %q, and the leases have %q", got, want)
			}
		}
	})
}

func TestPrioritiesMapToThreeLevels(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c := g.client("a")
		send := func(priority int32) {
			m := c.message(fmt.Sprint(priority))
			m.Header.Kind, m.Header.Priority = wire.Kind_PRIORITY, &priority
			c.send(m)
		}
		r := receiveRequest(time.Hour, time.Second)
		r.Max = 1
		w.check(w.admin.CreateTopicWith(w.Context(), testTopic, client.TopicOptions{Queues: 1}))
		send(0)
		send(9)
		w.wantBodies(c.receiveAll(r), "0", "9")
		g.wantLog("leasemq topic update orders --priorities")

		w.check(w.admin.UpdateTopicWith(w.Context(), testTopic, client.TopicOptions{Priorities: true}))
		for _, priority := range []int32{0, 3, 4, 6, 7, 100} {
			send(priority)
		}
		got := c.receiveAll(r)
		w.wantBodies(got, "7", "100", "4", "6", "0", "3")
		for _, m := range got {
			if m.Header.Priority == nil || fmt.Sprint(*m.Header.Priority) != string(m.Body) || len(m.Properties) != 1 {
				w.Errorf("received %v", m)
			}
		}
	})
}

func TestLongPollWaitsAndWakes(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c, producer := g.client("a"), g.client("p")
		began := time.Now()
		if w.wantBodies(c.receive(time.Hour, 15*time.Second)); time.Since(began).Round(time.Second) != 15*time.Second {
			w.Errorf("a poll of 15s took %v", time.Since(began))
		}
		began = time.Now()
		time.AfterFunc(5*time.Second, func() { producer.sendBodies("late") })
		if c.receiveOne(time.Hour, "late"); time.Since(began) > 5100*time.Millisecond {
			w.Errorf("a message that was sent after 5s arrived after %v", time.Since(began))
		}

		// The Go client names its polling time only in its settings.
		settings, r := consumerSettings(), receiveRequest(time.Hour, 0)
		settings.GetConsumer().Wait, r.Wait = durationpb.New(time.Second), nil
		c.start(settings)
		began = time.Now()
		if c.receiveBy(r); time.Since(began).Round(time.Second/2) != time.Second {
			w.Errorf("a poll with 1s in its settings took %v", time.Since(began))
		}
	})
}

func TestDelayAndRecall(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c, due := g.client("a"), time.Now().Add(30*time.Second)
		delay := func(body string, at time.Time) *wire.SendReply_Entry {
			m := c.message(body)
			m.Header.Kind, m.Header.DeliverAt = wire.Kind_DELAYED, timestamppb.New(at)
			return c.send(m)
		}
		recall := func(handle string) *wire.RecallReply {
			answer := new(wire.RecallReply)
			w.check(c.try("RecallMessage", &wire.RecallRequest{Topic: named(testTopic), RecallHandle: handle}, answer))
			return answer
		}
		past := delay("past", time.Now().Add(-time.Hour))
		c.receiveOne(time.Hour, "past")
		kept, recalled := delay("kept", due), delay("recalled", due)
		for range 2 {
			if answer := recall(recalled.RecallHandle); answer.Status.Code != wire.Code_OK || answer.Id != recalled.Id {
				w.Fatalf("the recall returned %v", answer)
			}
		}
		m := c.receiveOne(time.Hour, "kept")
		if late := time.Since(due); late < 0 || late > time.Second || !m.Header.DeliverAt.AsTime().Equal(due) {
			w.Errorf("the message arrived %v late with the delivery time %v", late, m.Header.DeliverAt.AsTime())
		}
		w.wantBodies(c.receive(time.Hour, 5*time.Second))
		w.wantStatus(recall(kept.RecallHandle).Status, wire.Code_NO_MESSAGE, "already been released")
		w.wantStatus(recall(past.RecallHandle).Status, wire.Code_NO_MESSAGE, "")
		w.wantStatus(recall("nonsense").Status, wire.Code_BAD_REQUEST, "damaged")
	})
}

func TestOrderedGroupDeliversOneMessageOfAKeyAtATime(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createGroup(func(o *client.GroupOptions) { o.Ordered = true })
		a, b := g.consumer("a"), g.consumer("b")
		for _, body := range []string{"1", "2", "3"} {
			m := a.message(body)
			m.Header.Kind, m.Header.MessageGroup = wire.Kind_FIFO, new("account")
			a.send(m)
		}
		first := a.receiveOne(time.Hour, "1")
		w.wantBodies(b.receive(time.Hour, 5*time.Second))
		w.wantOK(a.ack(first))

		// A FIFO push consumer gives up on a message, and repeats the call.
		giveUp := &wire.DeadLetterRequest{Group: named(testGroup), Handle: *b.receiveOne(time.Hour, "2").Header.Handle}
		for range 2 {
			w.wantOK(b.call("ForwardMessageToDeadLetterQueue", giveUp))
		}
		a.receiveOne(time.Hour, "3")
		if n := w.deadLetters(); n != 1 {
			w.Errorf("the group has %d dead letters, want 1", n)
		}
	})
}

func TestRenewedJobRunsOnce(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		a, b := g.consumer("a"), g.consumer("b")
		a.sendBodies("job")
		m := a.receiveOne(10*time.Second, "job")
		for i := range 20 {
			w.wantBodies(b.receive(time.Hour, 7*time.Second))
			if i%2 == 0 { // a reply is lost, so the next change has an old handle
				w.wantOK(a.change(proto.CloneOf(m), 8*time.Second))
				time.Sleep(5 * time.Second)
			}
			w.wantOK(a.change(m, 10*time.Second))
		}
		w.wantStatus(a.change(m, 7*time.Hour), wire.Code_BAD_LEASE, "6h")
		w.wantOK(a.ack(m))
		w.wantBodies(b.receive(time.Hour, time.Minute))
	})
}

func TestLateAckIsRefused(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		a, b := g.consumer("a"), g.consumer("b")
		a.sendBodies("job")
		m := a.receiveOne(6*time.Hour, "job")
		w.wantOK(a.change(m, 3*time.Second))
		began := time.Now()
		again := b.receiveOne(time.Hour, "job")
		if took := time.Since(began); took < 3*time.Second || took > 4*time.Second || again.Header.GetAttempt() != 2 {
			w.Errorf("attempt %d came after %v, want attempt 2 after 3s", again.Header.GetAttempt(), took)
		}
		w.wantStatus(a.ack(m), wire.Code_BAD_HANDLE, "")
		w.wantStatus(a.change(m, time.Hour), wire.Code_BAD_HANDLE, "")
		w.wantOK(b.ack(again))
	})
}

func TestEveryDeliveryCountsTowardsTheDeadLetter(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createGroup(func(o *client.GroupOptions) { o.MaxFailures = 3 })
		c := g.consumer("a")
		id := c.send(c.message("poison")).Id
		for range 3 {
			c.receiveOne(time.Second, "poison")
		}
		if w.wantBodies(c.receive(time.Second, time.Minute)); w.deadLetters() != 1 {
			w.Fatal("the message is no dead letter after its last attempt")
		}

		r := receiveRequest(time.Hour, time.Minute)
		r.Group, r.Queue.Topic = named("audit"), named("%DLQ%"+testGroup)
		copies := c.receiveBy(r)
		if w.wantBodies(copies, "poison"); copies[0].Header.Id != id {
			w.Errorf("the dead letter has the id %s, want %s", copies[0].Header.Id, id)
		}

		_, err := w.admin.RetryDead(w.Context(), testGroup, client.DeadQuery{}, client.DeadOptions{})
		w.check(err)
		if attempt := c.receiveOne(time.Hour, "poison").Header.GetAttempt(); attempt != 1 {
			w.Errorf("the retried dead letter came as attempt %d, want 1", attempt)
		}
	})
}
