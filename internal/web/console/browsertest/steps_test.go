package browsertest

import (
	"testing"

	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestAPersonSignalsAJobAndFollowsItsChildren(t *testing.T) {
	w := startWork(t)
	id, suspensions := w.StartStepJob()
	b := openTab(t, w.URL)
	b.open("suspended")
	b.shows(`the signal "approved"`)
	b.open("message?id=" + id)
	b.shows("tasks: suspended")
	b.shows(consoletest.Hostile)
	b.press("#content", "Send signal")
	b.press("dialog", "Send")
	b.shows("Enter a value.")
	b.do(`document.getElementById("field-value").value = "null"`)
	b.press("dialog", "Send")
	b.shows("Stored the signal approved")
	<-suspensions
	b.do(`dispatchEvent(new Event("renew"))`)
	b.refresh()
	b.release()
	b.shows("250 open")
	b.shows("The list shows 200 of 250.")
	b.do(`document.querySelector('.steps td.name a').click()`)
	b.until(`document.querySelector('dd a[href$="` + id + `"]')`)
}
