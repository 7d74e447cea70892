package browsertest

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// awaitNote waits until a heartbeat has carried a note on the progress of the lease to the broker.
func awaitNote(w *consoletest.Work, note string) {
	w.T.Helper()
	testwait.Until(w.T, "the broker has the note", func() bool { return strings.Contains(fmt.Sprint(w.Rows("leases", nil)), note) })
}

// TestPages has a browser show each page, and reads what it has made of it.
func TestPages(t *testing.T) {
	w := startWork(t)
	w.Act("pause", url.Values{"group": {"cards"}}, http.StatusOK, nil)
	w.Act("resume", url.Values{"group": {"cards"}}, http.StatusOK, nil)
	w.Leased.Progress("page 7 of 12")
	b := openTab(t, w.URL)
	awaitNote(w, "page 7 of 12")
	for _, x := range []struct {
		address string
		want    []string
	}{
		{"", []string{"Overview", "cards", "payments"}},
		{"group?group=cards", []string{"Group cards", "Pause", "Reset position", "worker", "session timeout", "group pause", "console, browser at 127.0.0.1"}},
		{"failed?group=cards", []string{"Dead letters: 3 messages of cards", consoletest.Hostile, "no such account"}},
		{"failed?group=cards&each=1", []string{w.Failed[0].String(), w.Failed[2].String()}},
		{"leases?group=cards", []string{w.Leased.ID.String(), "worker", "page 7 of 12"}},
		{"message?id=" + w.Leased.ID.String(), []string{"leased to worker", "page 7 of 12"}},
		{"consumers?group=cards", []string{"Consumers of cards", "worker"}},
		{"delayed", []string{"Delayed: 1 message of payments", "later"}},
		{"ready", []string{"Ready: 1 message of payments for cards", w.Sent[4].String()}},
		{"actions", []string{"group resume", "group pause", "test"}},
		{"topics", []string{"ever sent", "payments"}},
		{"topics?topic=payments", []string{w.Leased.ID.String(), "order"}},
		{"message?id=" + w.Failed[2].String(), []string{"payments, queue 0, offset 2", "no such account", consoletest.Hostile}},
		{"message?id=" + w.Later.ID.String(), []string{"delayed", "Reschedule"}},
	} {
		b.open(x.address)
		for _, text := range x.want {
			b.shows(text)
		}
		page, title := eval[string](b, "document.documentElement.outerHTML"), eval[string](b, "document.title")
		if strings.Contains(page, "[object") || strings.Contains(page, "<img") || title == "run" {
			t.Errorf("%q: %s", x.address, page)
		}
	}
}

// A group can be reset from its page, which first shows the effect.
func TestResetOfAGroup(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.open("group?group=cards")
	b.press("#actions", "Reset position")
	b.press("dialog", "Preview")
	b.shows("come again: 0; skipped: 2; taken from consumers: 1")
	b.press("dialog", "Reset it")
	b.shows("cards was reset to latest")
	b.shows("group reset")
	b.open("ready?group=cards")
	b.shows("no message is ready")
}

// The browser reports the closing of a dialog later, so a fast broker can let the next question open first.
func TestQuestionOutlastsTheClosingOfThePreviousOne(t *testing.T) {
	b := openTab(t, startWork(t).URL)
	b.do(`void import("./ask.js").then(({ confirmed }) => {
		dialog.addEventListener("close", () => { window.reported = true; });
		confirmed("First?", "Yes");
		dialog.close();
		confirmed("Second?", "Yes").then((answer) => { window.answer = String(answer); });
	})`)
	b.until("window.reported")
	b.press("dialog", "Yes")
	b.until("window.answer")
	if got := eval[string](b, "window.answer"); got != "true" {
		t.Errorf("the answer is %s, want true", got)
	}
}

// A cancelled message is not listed as ready, and its page says who cancelled it.
func TestCancelledMessage(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.open("message?id=" + w.Sent[4].String())
	b.press("#content", "Cancel")
	b.press("dialog", "Cancel it")
	b.shows("message cancel")
	b.shows("console, browser at 127.0.0.1")
	b.open("ready?group=cards")
	b.shows("no message is ready")
}
