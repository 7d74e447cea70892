package console

import (
	"cmp"
	"io"
	"net/http"
	"net/url"
	"testing"

	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestTheAPIListsSuspendedJobsAndTheirSteps(t *testing.T) {
	w := startWork(t)
	id, suspensions := w.StartStepJob()
	if rows := w.Rows("suspended", nil); len(rows) != 1 || rows[0]["id"] != id || rows[0]["waits_for"] != `the signal "approved"` {
		t.Errorf("the suspended jobs are %v", rows)
	}
	if rows := w.Rows("groups", url.Values{"q": {"suspended:1 retrying:0"}}); len(rows) != 1 {
		t.Errorf("the groups with a suspended job are %v", rows)
	}
	r, err := http.Get(w.URL + "/api/step-value?" + url.Values{"id": {id}, "group": {"tasks"}, "step": {consoletest.Hostile}, "kind": {"run"}}.Encode())
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if value, _ := io.ReadAll(r.Body); len(value) != 1002 {
		t.Errorf("the download is %.100q", value)
	}
	w.Act("signal", url.Values{"id": {id}, "name": {"approved"}, "value": {"yes"}}, http.StatusBadRequest, new(any))
	w.Act("signal", url.Values{"id": {id}, "name": {"approved"}}, http.StatusOK, new(any))
	<-suspensions
	for filter, want := range map[string]int{"": pageRows, "key:249": 1} {
		var page struct {
			Groups []struct{ Steps stepsAnswer }
		}
		w.Ask("message", url.Values{"id": {id}, "q": {filter}}, &page)
		if got := page.Groups[0].Steps; len(got.Children.Rows) != want || got.Standing != `The job waits for the children of "parts".` {
			t.Errorf("with the filter %q, the page has %d children and says %q", filter, len(got.Children.Rows), got.Standing)
		}
	}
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
