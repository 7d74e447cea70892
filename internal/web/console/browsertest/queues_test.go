package browsertest

import (
	"context"
	"net/url"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// The page of an assigned group shows each queue's owner and lag, and the consumers without a queue.
func TestQueuesOfAnAssignedGroup(t *testing.T) {
	w := startWork(t)
	ctx, cancel := context.WithTimeout(t.Context(), consoletest.Patience)
	defer cancel()
	if err := w.Client.CreateTopicWith(ctx, "shared", client.TopicOptions{Queues: 2}); err != nil {
		t.Fatal(err)
	}
	if err := w.Client.CreateGroupWith(ctx, "owners", client.GroupOptions{Assigned: true}); err != nil {
		t.Fatal(err)
	}
	member := func(id, topic string) {
		t.Helper()
		s, err := w.Client.Register(ctx, "owners", client.RegisterOptions{ConsumerID: id, ClientInfo: consoletest.Hostile})
		if err != nil {
			t.Fatal(err)
		}
		share, err := s.JoinTopic(ctx, topic, client.JoinOptions{})
		if err != nil {
			t.Fatal(err)
		}
		if topic == "payments" && len(share.Own) > 0 {
			if _, err := s.CommitOffsets(ctx, topic, []client.QueueOffset{{Claim: share.Own[0].Claim, Offset: 2}}); err != nil {
				t.Fatal(err)
			}
		}
	}
	member("first "+consoletest.Hostile, "payments")
	member("second", "shared")
	member("third "+consoletest.Hostile, "shared")

	queues := func(group string) map[string]any {
		t.Helper()
		var answer struct{ Queues map[string]any }
		w.Ask("group", url.Values{"group": {group}}, &answer)
		return answer.Queues
	}
	q := queues("owners")
	if idle := q["idle"].([]any); q["found"] != 3.0 || q["waits"] != 1.0 || len(idle) != 1 || idle[0].(map[string]any)["consumer"] != "third "+consoletest.Hostile {
		t.Errorf("%v", q)
	}
	if x := q["rows"].([]any)[0].(map[string]any); x["topic"] != "payments" || x["committed"] != "2" || x["end"] != "5" || x["lag"] != "3" || x["consumer"] != "first "+consoletest.Hostile {
		t.Errorf("%v", x)
	}
	if q := queues("cards"); q != nil {
		t.Errorf("a group whose queues are not assigned: %v", q)
	}

	b := openTab(t, w.URL)
	b.resize(1280, 800)
	b.shows("owners assigned")
	b.resize(390, 800)
	b.open("group?group=owners")
	for _, text := range []string{"Queues", "first " + consoletest.Hostile, "moves to another consumer within", "Consumers that wait for a queue", "third " + consoletest.Hostile} {
		b.shows(text)
	}
	if eval[bool](b, `document.title === "run" || !!document.querySelector("main img")`) {
		t.Error("the name of a consumer is taken for markup")
	}
	if wide := eval[float64](b, "document.documentElement.scrollWidth"); wide > 390 {
		t.Errorf("the page is %g pixels wide", wide)
	}
	if texts := eval[[]string](b, faint); len(texts) > 0 {
		t.Errorf("hard to read: %q", texts)
	}
}
