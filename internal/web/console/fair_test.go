package console

import (
	"net/url"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestFairGroupShowsItsLargestBacklogs(t *testing.T) {
	w, ctx := startWork(t), t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(nil, w.Client.CreateTopicWith(ctx, "tenants", client.TopicOptions{Queues: 2}))
	w.Act("create-group", url.Values{"name": {"fair"}, "topic": {"tenants"}, "fair": {"yes"}}, 200, new(any))
	must(nil, w.Client.PauseKey(ctx, "fair", "paused"))
	for key, n := range map[string]int{"big": 9, "": 5, "paused": 2} {
		must(w.Client.Producer(client.ProducerOptions{}).SendBatch(ctx, "tenants", slices.Repeat([]*client.Message{{OrderKey: key}}, n)))
	}
	s, err := w.Client.Register(ctx, "fair", client.RegisterOptions{})
	must(nil, err)
	for range 2 {
		must(s.Pop(ctx, client.PopOptions{Topic: "tenants", Max: 1, Await: consoletest.Patience}))
	}
	type row struct{ Key, Backlog, Leased string }
	query, want := url.Values{"group": {"fair"}}, []row{{"big", "8", "1"}, {"", "4", "1"}, {"paused", "2", "0"}}
	for _, page := range []string{"group", "ready"} {
		var answer struct{ Keys []row }
		if w.Ask(page, query, &answer); !slices.Equal(answer.Keys, want) {
			t.Errorf("the page %s has the keys %v, want %v", page, answer.Keys, want)
		}
	}
	if rows := w.Rows("blocked", query); len(rows) != 1 || rows[0]["key"] != "paused" {
		t.Errorf("the blocked keys are %v, want only the paused one", rows)
	}
}
