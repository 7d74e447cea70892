package console

import (
	"context"
	"net/url"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// A message that was delayed is as old as the time for which it has been visible.
func TestDelayedMessageDoesNotMakeAGroupLate(t *testing.T) {
	w := startWork(t)
	ctx, cancel := context.WithTimeout(t.Context(), consoletest.Patience)
	defer cancel()
	if err := w.Client.CreateTopicWith(ctx, "mails", client.TopicOptions{Queues: 1}); err != nil {
		t.Fatal(err)
	}
	s, err := w.Client.Register(ctx, "mailer", client.RegisterOptions{Create: true})
	if err != nil {
		t.Fatal(err)
	}
	const delay = time.Second
	before := time.Now()
	producer := w.Client.Producer(client.ProducerOptions{})
	for _, d := range []time.Duration{0, delay, 24 * time.Hour} {
		if _, err := producer.Send(ctx, &client.Message{Topic: "mails", Delay: d}); err != nil {
			t.Fatal(err)
		}
	}
	first, err := s.Pop(ctx, client.PopOptions{Topic: "mails", Max: 1, Await: consoletest.Patience})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Ack(ctx, first.Deliveries...); err != nil {
		t.Fatal(err)
	}
	row := func() map[string]any { return w.Rows("groups", url.Values{"q": {"group:mailer"}})[0] }
	if r := row(); (r["ready"] != "0" || r["oldest_s"] != 0.0) && time.Since(before) < delay {
		t.Errorf("nothing is ready: %v", r)
	}
	testwait.Until(t, "the message is ready", func() bool { return row()["ready"] == "1" })
	if oldest, most := row()["oldest_s"].(float64), (time.Since(before) - delay).Seconds(); oldest > most+0.1 {
		t.Errorf("the oldest message waits for %g s, and was visible for at most %g s", oldest, most)
	}
}
