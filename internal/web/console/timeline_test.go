package console

import (
	"fmt"
	"net/url"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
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

// steppedClock moves only when a test moves it.
type steppedClock struct{ ns atomic.Int64 }

func (c *steppedClock) Mono() time.Duration { return time.Duration(c.ns.Load()) }
func (c *steppedClock) Wall() time.Time     { return time.Unix(1_800_000_000, c.ns.Load()) }

// startSampled starts a broker whose timeline gets a sample 5 s after the previous one whenever sample is called.
func startSampled(t *testing.T) (w *work, sample func()) {
	t.Helper()
	clock := new(steppedClock)
	s := serve(t, t.TempDir(), "", func(o *broker.Options) { o.Manual, o.Clock = true, clock })
	c, err := s.dial(t.Context(), Asker{Who: "test"}, client.NoLogin)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		c.Close()
		s.stop()
	})
	return &work{t: t, served: s, url: s.web.URL, client: c}, func() {
		clock.ns.Add(int64(5 * time.Second))
		s.engine.Sample()
	}
}

// sendBodies sends messages to a topic, which it creates if necessary.
func (w *work) sendBodies(topic string, bodies ...string) (ids []client.MessageID) {
	w.t.Helper()
	producer := w.client.Producer(client.ProducerOptions{Create: true})
	for _, body := range bodies {
		r, err := producer.Send(w.t.Context(), &client.Message{Topic: topic, Body: []byte(body), Queue: new(0)})
		if err != nil {
			w.t.Fatal(err)
		}
		ids = append(ids, r.ID)
	}
	return ids
}

// process has a group ack some messages of the topic "jobs" and then reject some.
func (w *work) process(group string, acks, rejects int) {
	w.t.Helper()
	ctx := w.t.Context()
	s, err := w.client.Register(ctx, group, client.RegisterOptions{Create: true})
	if err != nil {
		w.t.Fatal(err)
	}
	batch, err := s.Pop(ctx, client.PopOptions{Topic: "jobs", Max: acks + rejects, Await: patience})
	if err != nil || len(batch.Deliveries) != acks+rejects {
		w.t.Fatalf("%+v, %v", batch, err)
	}
	for i, d := range batch.Deliveries {
		if i < acks {
			_, err = s.Ack(ctx, d)
		} else {
			err = s.Reject(ctx, d, "no route")
		}
		if err != nil {
			w.t.Fatal(err)
		}
	}
}

func TestChartsHaveTheirHistoryWhenThePageOpens(t *testing.T) {
	w, sample := startSampled(t)
	w.sendBodies("jobs", make([]string, 30)...)
	w.process("mail", 5, 0)
	sample()
	w.process("mail", 10, 0)
	sample()

	b := openTab(t, w.url)
	for _, address := range []string{"", "group?group=mail"} {
		b.show(address)
		got := eval[[]string](b, `[...document.querySelectorAll(".plot:has(canvas)")].map((x) => x.ariaLabel)`)
		want := []string{
			"Backlog: backlog up to 25, retrying up to 0",
			"Throughput: done/s up to 2.0, failed attempts/s up to 0",
			"Wait time: oldest ready job up to 10 s",
		}
		if !slices.Equal(got, want) {
			t.Errorf("%q: the charts show %q, want %q", address, got, want)
		}
		b.shows("clears in 8 s") // 15 jobs are left, and 10 took 5 s
	}
	b.shows(", process\u00a0") // the consumers have generated ids
}

func TestOverviewOpensWithTheRateOfItsChart(t *testing.T) {
	w, sample := startSampled(t)
	w.sendBodies("jobs", make([]string, 30)...)
	w.process("mail", 5, 0)
	sample()
	w.process("mail", 10, 0)
	sample()

	b := openTab(t, w.url)
	b.show("group?group=mail")
	b.do(`performance.now = () => 0`) // the page then never has a rate of its own
	b.do(`location.hash = ""`)
	b.until(`[...document.querySelectorAll(".figure")].some((f) => f.textContent === "2.0done/s")`)
}

func TestOnlyFrequentFailuresTurnTheOverviewRed(t *testing.T) {
	w, sample := startSampled(t)
	w.sendBodies("jobs", make([]string, 30)...)
	sample()
	w.process("healthy", 20, 1)
	w.process("sick", 5, 5)
	w.process("recovered", 25, 5)
	if _, err := w.client.DropDead(t.Context(), "recovered", client.DeadQuery{}, client.DeadOptions{}); err != nil {
		t.Fatal(err)
	}
	sample()

	var got []string
	for _, row := range w.rows("groups", url.Values{}) {
		got = append(got, fmt.Sprint(row["group"], " ", row["failing"]))
	}
	if want := []string{"sick true", "healthy false", "recovered false"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	b := openTab(t, w.url)
	b.shows("Failing\nsick: 5 failed attempts in the last minute")
	b.until(`document.querySelectorAll("tr.failing").length === 1`)
	b.do(`document.querySelector(".findings .is-bad a").click()`)
	b.shows("no route")
}

func TestEveryCountOfJobsIsALink(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.url)
	const unlinked = `[...document.querySelectorAll(".figure, td")].filter((x) =>
		/^(ready|leased|retrying|blocked|dead|delayed|consumers|leases|stored)$/.test(x.dataset.title ?? x.lastChild.textContent) &&
		!x.textContent.startsWith("0") && !x.href && !x.querySelector("a")).map((x) => x.outerHTML)`
	for _, address := range []string{"", "group?group=cards", "topics", "consumers"} {
		b.show(address)
		if cells := eval[[]string](b, unlinked); len(cells) > 0 {
			t.Errorf("%q: %q", address, cells)
		}
	}
}

func TestBlockedJobsAreListedByKey(t *testing.T) {
	w := startWork(t)
	ctx := t.Context()
	for range 3 {
		m := &client.Message{Topic: "stock", OrderKey: "sku-7"}
		if _, err := w.client.Producer(client.ProducerOptions{Create: true}).Send(ctx, m); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.client.CreateGroup(ctx, "shelves", client.GroupRules{Ordered: true}); err != nil {
		t.Fatal(err)
	}
	s, err := w.client.Register(ctx, "shelves", client.RegisterOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Pop(ctx, client.PopOptions{Topic: "stock", Max: 3, Await: patience}); err != nil {
		t.Fatal(err)
	}
	if rows := w.rows("blocked", nil); len(rows) != 1 || rows[0]["key"] != "sku-7" || rows[0]["blocked"] != "2" {
		t.Errorf("got %v", rows)
	}
}
