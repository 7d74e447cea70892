package console

import (
	"net/url"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// The dead letters of a topic with priorities are retried in place, into a topic with priorities, and into one without.
func TestPrioritiesOfRetriedMessagesAreShown(t *testing.T) {
	w, ctx := startWork(t), t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, topic := range []string{"ranked", "second"} {
		must(nil, w.Client.CreateTopicWith(ctx, topic, client.TopicOptions{Queues: 1, Priorities: true}))
	}
	must(nil, w.Client.CreateTopicWith(ctx, "plain", client.TopicOptions{Queues: 1}))
	s, err := w.Client.Register(ctx, "g", client.RegisterOptions{Create: true})
	must(nil, err)
	for to, want := range map[string]string{"": "high", "second": "high", "plain": "normal"} {
		m := &client.Message{Topic: "ranked", Priority: client.PriorityHigh, StartWithin: consoletest.Patience}
		must(w.Client.Producer(client.ProducerOptions{}).Send(ctx, m))
		pop := client.PopOptions{Topic: "ranked", Max: 1, Await: consoletest.Patience}
		batch, err := s.Pop(ctx, pop)
		must(nil, err)
		must(nil, s.Reject(ctx, batch.Deliveries[0], "rejected"))
		must(w.Client.RetryDead(ctx, "g", client.DeadQuery{}, client.DeadOptions{To: to}))
		if to != "" {
			pop.Topic = to
		}
		batch, err = s.Pop(ctx, pop)
		must(nil, err)
		d := batch.Deliveries[0]
		must(s.Ack(ctx, d))
		shown := w.Rows("stored", url.Values{"topic": {pop.Topic}})[0]["priority"]
		if d.Priority().String() != want || d.Queue != int(d.Priority()) || shown != want {
			t.Errorf("retried to %q: priority %s in queue %d, shown as %v; want %s", to, d.Priority(), d.Queue, shown, want)
		}
	}
	for _, row := range w.Rows("topics", nil) {
		if want := row["topic"] == "ranked" || row["topic"] == "second"; row["priorities"] != want {
			t.Errorf("%v", row)
		}
	}
}
