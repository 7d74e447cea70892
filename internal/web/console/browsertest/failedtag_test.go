package browsertest

import (
	"net/http"
	"net/url"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestFailedJobsAreShownAndSelectedByTag(t *testing.T) {
	w := startWork(t)
	tags := []string{"mail", "mail.bulk", "mail", consoletest.Hostile}
	for _, x := range []struct{ group, list, action string }{{"dead", "letters", "drop"}, {"busy", "retrying-jobs", "retry-now"}} {
		w.FailTasks(x.group, tags, x.list == "letters")
		listed := func(filter string) (got []string) {
			for _, row := range w.Rows(x.list, url.Values{"group": {x.group}, "q": {filter}}) {
				got = append(got, row["tag"].(string))
			}
			return slices.Sorted(slices.Values(got)) // the list has the newest first, and jobs can fail in the same millisecond
		}
		if got := listed(""); !slices.Equal(got, slices.Sorted(slices.Values(tags))) {
			t.Errorf("%s has the tags %q, want %q", x.list, got, tags)
		}
		if got := listed("tag:mail"); !slices.Equal(got, []string{"mail", "mail"}) {
			t.Errorf("%s has the tags %q for the filter tag:mail", x.list, got)
		}
		var done consoletest.ActAnswer
		if w.Act(x.action, url.Values{"group": {x.group}, "q": {"tag:mail"}}, http.StatusOK, &done); done != (consoletest.ActAnswer{Matched: "2", Done: "2"}) {
			t.Errorf("%s: %+v, want two jobs", x.action, done)
		}
	}

	b := openTab(t, w.URL)
	b.open("failed?group=dead&each=1")
	b.shows("mail.bulk")
	b.shows(consoletest.Hostile)
}
