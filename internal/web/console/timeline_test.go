package console

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestOutlookOfABacklog(t *testing.T) {
	// The points are 30 s apart, and the consumers finish 10 jobs per second.
	for _, x := range []struct {
		backlog []uint64
		want    outlook
	}{
		{[]uint64{900}, outlook{}},
		{[]uint64{0, 0, 0}, outlook{}},
		{[]uint64{0, 2, 7}, outlook{}},
		{[]uint64{100, 200, 300}, outlook{Trend: "growing"}},
		{[]uint64{300, 300, 300}, outlook{Trend: "steady"}},
		{[]uint64{900, 750, 600}, outlook{"shrinking", 120}},
		{[]uint64{0, 0, 900, 750, 600}, outlook{"shrinking", 120}}, // only the last minute counts
	} {
		var points []client.TimelinePoint
		for i, n := range x.backlog {
			age := time.Duration(len(x.backlog)-1-i) * 30 * time.Second
			points = append(points, client.TimelinePoint{Age: age, Backlog: n, Interval: 30 * time.Second, Done: 300})
		}
		if got := outlookOf(points); got != x.want {
			t.Errorf("%v: got %+v, want %+v", x.backlog, got, x.want)
		}
	}
}

func TestBlockedJobsAreListedByKey(t *testing.T) {
	w := startWork(t)
	ctx := t.Context()
	for range 3 {
		m := &client.Message{Topic: "stock", OrderKey: "sku-7"}
		if _, err := w.Client.Producer(client.ProducerOptions{Create: true}).Send(ctx, m); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Client.CreateGroupWith(ctx, "shelves", client.GroupOptions{Ordered: true}); err != nil {
		t.Fatal(err)
	}
	s, err := w.Client.Register(ctx, "shelves", client.RegisterOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Pop(ctx, client.PopOptions{Topic: "stock", Max: 3, Await: consoletest.Patience}); err != nil {
		t.Fatal(err)
	}
	if rows := w.Rows("blocked", nil); len(rows) != 1 || rows[0]["key"] != "sku-7" || rows[0]["blocked"] != "2" {
		t.Errorf("got %v", rows)
	}
}
