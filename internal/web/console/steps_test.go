package console

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

// startStepJob returns a job that has saved a long value and waits for the signal "approved". It then awaits more children
// than a page shows, which no worker runs. suspensions has an element for each suspension after the first.
func (w *work) startStepJob() (id string, suspensions <-chan struct{}) {
	parent, child := task.New[task.None]("checkout", task.WithSteps()), task.New[task.None]("part", task.Topic("parts"))
	var mux task.Mux
	task.Handle(&mux, parent, func(ctx context.Context, _ task.None) error {
		step.Run(ctx, hostile, func(context.Context) (string, error) { return strings.Repeat("x", 1000), nil })
		step.Wait[task.None](ctx, "approved", 0)
		parts := map[int]task.None{}
		for i := range pageRows + 50 {
			parts[i] = task.None{}
		}
		_, err := step.Gather(ctx, "parts", child, parts)
		return err
	})
	ctx, stop := context.WithCancel(context.Background())
	settled, stopped := make(chan struct{}, 10), make(chan error)
	go func() {
		stopped <- mux.Run(ctx, w.client, client.ConsumerOptions{OnSettled: func(*client.Delivery, error) { settled <- struct{}{} }})
	}()
	w.t.Cleanup(func() { stop(); <-stopped })
	job, err := parent.Send(ctx, w.client.Producer(client.ProducerOptions{Create: true}), task.None{})
	if err != nil {
		w.t.Fatal(err)
	}
	<-settled
	return job.ID.String(), settled
}

func TestTheAPIListsSuspendedJobsAndTheirSteps(t *testing.T) {
	w := startWork(t)
	id, suspensions := w.startStepJob()
	if rows := w.rows("suspended", nil); len(rows) != 1 || rows[0]["id"] != id || rows[0]["waits_for"] != `the signal "approved"` {
		t.Errorf("the suspended jobs are %v", rows)
	}
	if rows := w.rows("groups", url.Values{"q": {"suspended:1 retrying:0"}}); len(rows) != 1 {
		t.Errorf("the groups with a suspended job are %v", rows)
	}
	r, err := http.Get(w.url + "/api/step-value?" + url.Values{"id": {id}, "group": {"tasks"}, "step": {hostile}, "kind": {"run"}}.Encode())
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if value, _ := io.ReadAll(r.Body); len(value) != 1002 {
		t.Errorf("the download is %.100q", value)
	}
	w.act("signal", url.Values{"id": {id}, "name": {"approved"}, "value": {"yes"}}, http.StatusBadRequest, new(any))
	w.act("signal", url.Values{"id": {id}, "name": {"approved"}}, http.StatusOK, new(any))
	<-suspensions
	for filter, want := range map[string]int{"": pageRows, "key:249": 1} {
		var page struct {
			Groups []struct{ Steps stepsAnswer }
		}
		w.ask("message", url.Values{"id": {id}, "q": {filter}}, &page)
		if got := page.Groups[0].Steps; len(got.Children.Rows) != want || got.WaitsFor != `the children of "parts"` {
			t.Errorf("with the filter %q, the page has %d children and waits for %s", filter, len(got.Children.Rows), got.WaitsFor)
		}
	}
}

func TestAPersonSignalsAJobAndFollowsItsChildren(t *testing.T) {
	w := startWork(t)
	id, suspensions := w.startStepJob()
	b := openTab(t, w.url)
	b.open("suspended")
	b.shows(`the signal "approved"`)
	b.open("message?id=" + id)
	b.shows("tasks: suspended")
	b.shows(hostile)
	b.press("#content", "Send signal")
	b.press("dialog", "Send")
	b.shows("Enter a value.")
	b.do(`document.getElementById("field-value").value = "null"`)
	b.press("dialog", "Send")
	b.shows("Stored the signal approved")
	<-suspensions
	b.do(`dispatchEvent(new Event("renew"))`)
	b.shows("250 open")
	b.shows("50 more")
	b.do(`document.querySelector('.steps td.name a').click()`)
	b.until(`document.querySelector('dd a[href$="` + id + `"]')`)
}

func TestOnlyTheFailureThatKilledAJobIsMarked(t *testing.T) {
	done := stepRow{Step: "ship", Kind: "run"}
	timedOut, saved := stepRow{Step: "ask", Kind: "wait", Failed: true}, stepRow{Step: "charge", Kind: "run", Failed: true}
	noted := stepRow{Step: "log", Kind: "run", Failed: true, Unhandled: true}
	call := stepRow{Step: "book", Kind: "gather", Failed: true, Unhandled: true}
	children := []stepRow{{Step: "book", State: "dead", Unhandled: true}}
	for name, x := range map[string]struct {
		newestFirst     []stepRow
		lastError, want string
		fromStep        bool
	}{
		"a bug after harmless failures":   {[]stepRow{done, timedOut, noted}, "KeyError: 'ask'", "", false},
		"a time-out that may be harmless": {[]stepRow{noted, done, saved}, `step "charge": add --from-step`, "charge", false},
		"a compensated failure":           {[]stepRow{noted, done, saved}, `step "charge" failed: dlq retry --from-step`, "charge", true},
		"the last step":                   {[]stepRow{{Kind: "signal"}, noted, saved}, "no route", "log", false},
		"a child with its own advice":     {[]stepRow{done, call}, "the child is dead: dlq retry --from-step", "book", false},
	} {
		var a stepsAnswer
		a.findFailure(x.newestFirst, children, x.lastError)
		if got := cmp.Or(a.Failure, &stepRow{}).Step; got != x.want || a.FromStep != x.fromStep {
			t.Errorf("%s: got %q and %t, want %q and %t", name, got, a.FromStep, x.want, x.fromStep)
		}
	}
}
