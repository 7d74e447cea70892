package browsertest

import (
	"fmt"
	"net/url"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// steppedClock moves only when a test moves it.
type steppedClock struct{ ns atomic.Int64 }

func (c *steppedClock) Mono() time.Duration { return time.Duration(c.ns.Load()) }

func (c *steppedClock) Wall() time.Time { return time.Unix(1_800_000_000, c.ns.Load()) }

// startSampled starts a broker whose timeline gets a sample 5 s after the previous one whenever sample is called.
func startSampled(t *testing.T) (w *consoletest.Work, sample func()) {
	t.Helper()
	clock := new(steppedClock)
	s := serve(t, t.TempDir(), "", func(o *broker.Options) { o.Internal.Manual, o.Clock = true, clock })
	c, err := s.Dial(t.Context(), "test", "", client.NoLogin)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		c.Close()
		s.Stop()
	})
	return &consoletest.Work{T: t, Served: s, URL: s.Web.URL, Client: c}, func() {
		clock.ns.Add(int64(5 * time.Second))
		s.Engine.Sample()
	}
}

// sendBodies sends messages to a topic, which it creates if necessary.
func sendBodies(w *consoletest.Work, topic string, bodies ...string) (ids []client.MessageID) {
	w.T.Helper()
	producer := w.Client.Producer(client.ProducerOptions{Create: true})
	for _, body := range bodies {
		r, err := producer.Send(w.T.Context(), &client.Message{Topic: topic, Body: []byte(body), Queue: new(0)})
		if err != nil {
			w.T.Fatal(err)
		}
		ids = append(ids, r.ID)
	}
	return ids
}

// process has a group ack some messages of the topic "jobs" and then reject some.
func process(w *consoletest.Work, group string, acks, rejects int) {
	w.T.Helper()
	ctx := w.T.Context()
	s, err := w.Client.Register(ctx, group, client.RegisterOptions{Create: true})
	if err != nil {
		w.T.Fatal(err)
	}
	batch, err := s.Pop(ctx, client.PopOptions{Topic: "jobs", Max: acks + rejects, Await: consoletest.Patience})
	if err != nil || len(batch.Deliveries) != acks+rejects {
		w.T.Fatalf("%+v, %v", batch, err)
	}
	for i, d := range batch.Deliveries {
		if i < acks {
			_, err = s.Ack(ctx, d)
		} else {
			err = s.Reject(ctx, d, "no route")
		}
		if err != nil {
			w.T.Fatal(err)
		}
	}
}

func TestChartsHaveTheirHistoryWhenThePageOpens(t *testing.T) {
	w, sample := startSampled(t)
	sendBodies(w, "jobs", make([]string, 30)...)
	process(w, "mail", 5, 0)
	sample()
	process(w, "mail", 10, 0)
	sample()

	b := openTab(t, w.URL)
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
	sendBodies(w, "jobs", make([]string, 30)...)
	process(w, "mail", 5, 0)
	sample()
	process(w, "mail", 10, 0)
	sample()

	b := openTab(t, w.URL)
	b.show("group?group=mail")
	b.do(`performance.now = () => 0`) // the page then never has a rate of its own
	b.do(`location.hash = ""`)
	b.until(`[...document.querySelectorAll(".figure")].some((f) => f.textContent === "2.0done/s")`)
}

func TestOnlyFrequentFailuresTurnTheOverviewRed(t *testing.T) {
	w, sample := startSampled(t)
	sendBodies(w, "jobs", make([]string, 30)...)
	sample()
	process(w, "healthy", 20, 1)
	process(w, "sick", 5, 5)
	process(w, "recovered", 25, 5)
	if _, err := w.Client.DropDead(t.Context(), "recovered", client.DeadQuery{}, client.DeadOptions{Everything: true}); err != nil {
		t.Fatal(err)
	}
	sample()

	var got []string
	for _, row := range w.Rows("groups", url.Values{}) {
		got = append(got, fmt.Sprint(row["group"], " ", row["failing"]))
	}
	if want := []string{"sick true", "healthy false", "recovered false"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	b := openTab(t, w.URL)
	b.shows("Failing\nsick: 5 failed attempts in the last minute")
	b.until(`document.querySelectorAll("tr.failing").length === 1`)
	b.do(`document.querySelector(".findings .is-bad a").click()`)
	b.shows("no route")
}

func TestEveryCountOfJobsIsALink(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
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
