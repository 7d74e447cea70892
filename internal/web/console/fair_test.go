package console

import (
	"net/url"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/client"
)

func TestFairGroupShowsItsLargestBacklogs(t *testing.T) {
	w, ctx := startWork(t), t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(nil, w.client.CreateTopic(ctx, "tenants", 2))
	w.act("create-group", url.Values{"name": {"fair"}, "topic": {"tenants"}, "fair": {"yes"}}, 200, new(any))
	must(nil, w.client.SetKeyLimit(ctx, "fair", "paused", client.KeyLimit{PerSecond: client.NoKeyLimit}))
	for key, n := range map[string]int{"big": 9, "": 5, "paused": 2} {
		must(w.client.Producer(client.ProducerOptions{}).SendBatch(ctx, "tenants", slices.Repeat([]*client.Message{{OrderKey: key}}, n)))
	}
	s, err := w.client.Register(ctx, "fair", client.RegisterOptions{})
	must(nil, err)
	for range 2 {
		must(s.Pop(ctx, client.PopOptions{Topic: "tenants", Max: 1, Await: patience}))
	}
	type row struct{ Key, Backlog, Leased string }
	query, want := url.Values{"group": {"fair"}}, []row{{"big", "8", "1"}, {"", "4", "1"}, {"paused", "2", "0"}}
	for _, page := range []string{"group", "ready"} {
		var answer struct{ Keys []row }
		if w.ask(page, query, &answer); !slices.Equal(answer.Keys, want) {
			t.Errorf("the page %s has the keys %v, want %v", page, answer.Keys, want)
		}
	}
	if rows := w.rows("blocked", query); len(rows) != 1 || rows[0]["key"] != "paused" {
		t.Errorf("the blocked keys are %v, want only the paused one", rows)
	}
}
