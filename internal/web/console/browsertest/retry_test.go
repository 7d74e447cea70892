package browsertest

import (
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// A service goes down, the overview turns red, the list names the error, and Retry now empties the list after the fix.
func TestOutageInTheBrowser(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL) // first, because the browser may take long to start, and a group is red for only a minute
	fixed := w.StartMailer()
	b.do(`dispatchEvent(new Event("renew"))`)
	const row = `[...document.querySelectorAll("#content tbody tr")].find((r) => r.cells[0].textContent.startsWith("mail"))`
	b.until(row + `?.querySelector(".bad")`)
	b.do(row + `.querySelector('a[href^="#/retrying?"]').click()`)
	b.shows("Retrying jobs: 30 messages of mail")
	b.shows("connection refused " + consoletest.Hostile)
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
	b.open("message?id=" + w.Rows("retrying-jobs", url.Values{"group": {"mail"}})[0]["id"].(string))
	b.shows("mail: retrying")
	b.press("#content", "Retry now")
	b.shows("retried 1 message of mail")
	b.open("retrying?group=mail")
	left := 28
	for range 2 { // each task has its own row
		b.shows(fmt.Sprintf("Retrying jobs: %d messages of mail", left))
		inRow := eval[int](b, `Number(document.querySelector("#content tr:not(.gone) td").textContent)`)
		b.press("#content", "Retry now")
		b.shows(fmt.Sprintf("Retry %d messages now?", inRow))
		b.press("dialog", "Retry now")
		b.shows(fmt.Sprintf("retried %d messages of mail", inRow))
		left -= inRow
	}
	b.press("#content", "2 gone")
	b.shows("there are no retrying jobs")
	b.open("")
	b.until(row + ` && !` + row + `.querySelector(".bad")`)
}

func TestCancelManyInTheBrowser(t *testing.T) {
	w := startWork(t)
	w.StartMailer()
	b := openTab(t, w.URL)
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
