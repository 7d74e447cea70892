package browsertest

import (
	"fmt"
	"net/url"
	"testing"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// These tests check that an action takes exactly the jobs that the operator has seen and confirmed.

func send(w *consoletest.Work, m client.Message) {
	w.T.Helper()
	if _, err := w.Client.Producer(client.ProducerOptions{Create: true}).Send(w.T.Context(), &m); err != nil {
		w.T.Fatal(err)
	}
}

// reject adds a dead letter with each error to the group cards.
func reject(w *consoletest.Work, reasons ...string) {
	w.T.Helper()
	for _, reason := range reasons {
		send(w, client.Message{Topic: "payments"})
		batch, err := w.Holder.Pop(w.T.Context(), client.PopOptions{Topic: "payments", Max: 1, Await: consoletest.Patience})
		if err == nil {
			err = w.Holder.Reject(w.T.Context(), batch.Deliveries[0], reason)
		}
		if err != nil {
			w.T.Fatal(err)
		}
	}
}

func wantRows(w *consoletest.Work, path, group, filter string, want int) {
	w.T.Helper()
	if rows := w.Rows(path, url.Values{"group": {group}, "q": {filter}}); len(rows) != want {
		w.T.Errorf("%s of %s has %d rows for the filter %q, want %d", path, group, len(rows), filter, want)
	}
}

// point moves the mouse to the first node that a selector matches. click(n) is the n-th click of a series there.
func (b *tab) point(selector string) (click func(n int)) {
	b.t.Helper()
	b.until(fmt.Sprintf("document.querySelector(%q)", selector))
	at := eval[[2]float64](b, fmt.Sprintf(`((n) => { n.scrollIntoView({ block: "center" }); const r = n.getBoundingClientRect();
		return [r.x + r.width / 2, r.y + r.height / 2]; })(document.querySelector(%q))`, selector))
	b.run(chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, at[0], at[1]))
	return func(n int) { b.run(chromedp.MouseClickXY(at[0], at[1], chromedp.ClickCount(n))) }
}

func TestFocusStaysInItsRow(t *testing.T) {
	w := startWork(t)
	reject(w, "no such account")
	b := openTab(t, w.URL)
	b.open("failed?group=cards&sort=error")
	b.shows("no such account")
	b.do(`document.querySelector("tbody tr:nth-child(2) .danger").focus()`)
	b.refresh()
	b.keys("\r")
	b.shows("Drop 2 messages?")
	question := eval[string](b, "question.innerText")
	b.press("dialog", "Drop")
	b.shows("dropped 2 messages")
	wantRows(w, "letters", "cards", "declined", 2)
	if want := "Drop 2 messages? cards will never get them.\ngroup: cards\nerror: no such account"; question != want {
		t.Errorf("the question is %q, want %q", question, want)
	}
}

func TestFocusStaysInItsGroup(t *testing.T) {
	w := startWork(t)
	if _, err := w.Client.Register(t.Context(), "ledger", client.RegisterOptions{Create: true}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Client.Subscribe(t.Context(), "ledger", "payments", client.SubscribeOptions{}); err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	b.open("message?id=" + w.Sent[4].String())
	b.shows("ledger: ready")
	b.do(`document.querySelectorAll("#content .danger")[1].focus()`)
	b.refresh()
	if at := eval[int](b, `[...document.querySelectorAll("#content .danger")].indexOf(document.activeElement)`); at != 1 {
		t.Errorf("the focus has moved from Cancel button 1 to %d", at)
	}
}

func TestDropSparesJobsThatDieDuringItsQuestion(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.open("failed?group=cards")
	b.press("td", "Drop")
	b.shows("Drop 2 messages?")
	reject(w, "card 8 declined "+consoletest.Hostile, "card 9 declined "+consoletest.Hostile)
	b.press("dialog", "Drop")
	b.shows("dropped")
	wantRows(w, "letters", "cards", "declined", 2)
}

func TestCancelAndResetSpareJobsThatArriveDuringTheirQuestion(t *testing.T) {
	w := startWork(t)
	job := client.Message{Topic: "payments", Tag: "refund"}
	send(w, job)
	b := openTab(t, w.URL)
	b.open("group?group=cards")
	b.press("main", "Cancel by tag")
	b.until(`document.activeElement.matches("dialog input")`)
	b.keys("refund\r")
	b.shows("Cancel 1 message?")
	send(w, job)
	b.press("dialog", "Cancel it")
	b.shows("cancelled")
	wantRows(w, "ready", "cards", "task:refund", 1)

	b.press("#actions", "Reset position")
	b.press("dialog", "Preview")
	b.shows("skipped:")
	send(w, job)
	b.press("dialog", "Reset it")
	b.shows("cards was reset")
	wantRows(w, "ready", "cards", "", 1)
}

func TestPageStaysWithItsGroup(t *testing.T) {
	w := startWork(t)
	w.FailTasks("mail", []string{"a", "a"}, true)
	b := openTab(t, w.URL)
	b.open("failed")
	b.shows("3 messages of cards")
	b.press("td", "Drop")
	b.press("dialog", "Drop")
	b.shows("dropped 2 messages")
	b.refresh()
	if title := eval[string](b, "document.title"); title != "Dead letters: 1 message of cards - leasemq" {
		t.Errorf("the page is now %q", title)
	}
}

func TestInvalidFilterOffersNoAction(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.open("failed?group=cards&each=1")
	b.shows("Drop all")
	b.do("filter.focus()")
	b.keys("died:soon")
	b.shows("an age like <5m")
	if eval[bool](b, `!!document.querySelector("main .danger") || document.activeElement !== filter`) {
		t.Fatal("the page offers to drop the unfiltered list, or the filter has lost the focus")
	}
	b.open("failed?group=cards&each=1&q=key:")
	b.press("#buttons", "Drop all")
	b.shows(`the filter "key:" is incomplete`)
}
