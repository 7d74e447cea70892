package console

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// startMailer adds the group mail, whose worker fails until fixed is set. It returns when all of its 30 jobs are
// retrying. Ten of them have the tag newsletter.
func (w *work) startMailer() (fixed *atomic.Bool) {
	t, fixed := w.t, new(atomic.Bool)
	ctx, stop := context.WithTimeout(t.Context(), 5*patience)
	batch := make([]*client.Message, 30)
	for i := range batch {
		batch[i] = &client.Message{Tag: []string{"newsletter", "receipt", "receipt"}[i%3], Body: []byte(hostile)}
	}
	_, err := w.client.Producer(client.ProducerOptions{Create: true}).SendBatch(ctx, "emails", batch)
	rules := client.GroupOptions{BackOff: client.BackOffFixed, BackOffMin: 2 * time.Hour}
	if err := errors.Join(err, w.client.CreateGroupWith(ctx, "mail", rules)); err != nil {
		t.Fatal(err)
	}
	settled, stopped := make(chan struct{}, 3*len(batch)), make(chan error)
	go func() {
		stopped <- w.client.Consumer("mail", "emails", client.ConsumerOptions{
			OnSettled: func(*client.Delivery, error) { settled <- struct{}{} },
		}).Run(ctx, func(context.Context, *client.Delivery) error {
			if fixed.Load() {
				return nil
			}
			return errors.New("connection refused " + hostile)
		})
	}()
	t.Cleanup(func() { stop(); <-stopped })
	for range batch {
		select {
		case <-settled:
		case <-ctx.Done():
			t.Fatal("the worker has not attempted all jobs")
		}
	}
	return fixed
}

// A service goes down, the overview turns red, the list names the error, and Retry now empties the list after the fix.
func TestOutageInTheBrowser(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.url) // first, because the browser may take long to start, and a group is red for only a minute
	fixed := w.startMailer()
	b.do(`dispatchEvent(new Event("renew"))`)
	const row = `[...document.querySelectorAll("#content tbody tr")].find((r) => r.cells[0].textContent.startsWith("mail"))`
	b.until(row + `?.querySelector(".bad")`)
	b.do(row + `.querySelector('a[href^="#/retrying?"]').click()`)
	b.shows("Retrying jobs: 30 messages of mail")
	b.shows("connection refused " + hostile)
	b.shows("in 2.0 h")

	b.open("retrying?group=mail&each=1")
	b.shows("Retrying jobs of mail")
	if page := eval[string](b, "document.documentElement.outerHTML"); strings.Contains(page, "<img") {
		t.Errorf("a payload or an error became markup: %s", page)
	}
	b.do(`document.querySelector('#content a[href^="#/message?"]').click()`)
	b.shows("The next attempt is due in 2.0 h. The group has no limit on failures")
	b.open("retrying?group=mail&each=1")
	b.shows("Retrying jobs of mail")
	b.press("#content", "Cancel")
	b.press("dialog", "Cancel it")
	b.shows("cancelled 1 message of mail")

	fixed.Store(true)
	b.open("message?id=" + w.rows("retrying-jobs", url.Values{"group": {"mail"}})[0]["id"].(string))
	b.shows("mail: retrying")
	b.press("#content", "Retry now")
	b.shows("retried 1 message of mail")
	b.open("retrying?group=mail")
	left := 28
	for range 2 { // each task has its own row
		b.shows(fmt.Sprintf("Retrying jobs: %d messages of mail", left))
		inRow := eval[int](b, `Number(document.querySelector("#content tbody td").textContent)`)
		b.press("#content", "Retry now")
		b.shows(fmt.Sprintf("Retry %d messages now?", inRow))
		b.press("dialog", "Retry now")
		b.shows(fmt.Sprintf("retried %d messages of mail", inRow))
		left -= inRow
	}
	b.shows("there are no retrying jobs")
	b.open("")
	b.until(row + ` && !` + row + `.querySelector(".bad")`)
}

func TestCancelManyInTheBrowser(t *testing.T) {
	w := startWork(t)
	w.startMailer()
	b := openTab(t, w.url)
	b.open("group?group=mail")
	b.press("main", "Cancel by tag")
	b.until(`document.activeElement.matches("dialog input")`)
	b.keys("newsletter\r")
	b.shows("Cancel 10 messages?")
	b.press("dialog", "Cancel them")
	b.shows("cancelled 10 messages of mail")
	b.open("retrying?group=mail")
	b.shows("Retrying jobs: 20 messages of mail")
}

func TestActionsOnRetryingJobsNeedASelection(t *testing.T) {
	w := startWork(t)
	w.startMailer()
	for _, path := range []string{"retry-now", "retry-cancel", "cancel-open"} {
		w.act(path, url.Values{"group": {"mail"}}, http.StatusBadRequest, nil)
	}
	w.act("retry-now", url.Values{"group": {"mail"}, "id": {w.sent[0].String()}}, http.StatusConflict, nil)

	// A request that continues an earlier one skips the jobs that have failed since that began.
	var result struct{ Matched string }
	began := time.Now().Add(-time.Hour).Format(time.RFC3339Nano)
	w.act("retry-now", url.Values{"group": {"mail"}, "all": {"1"}, "began": {began}}, http.StatusOK, &result)
	left := w.rows("retrying-jobs", url.Values{"group": {"mail"}, "q": {"failed:<1h refused"}})
	if result.Matched != "0" || len(left) != 30 {
		t.Errorf("%s jobs matched, and %d are left", result.Matched, len(left))
	}
}
