package browsertest

import (
	"strings"
	"testing"
)

// hurry makes the page's timers run 50 times as fast.
func (b *tab) hurry() {
	b.t.Helper()
	b.do(`window.setTimeout = ((real) => (f, ms) => real(f, ms / 50))(setTimeout)`)
	b.refresh()
}

func TestPageIsMarkedWhileSelectedTextHoldsItUp(t *testing.T) {
	b := openTab(t, startWork(t).URL)
	b.hurry()
	b.do(`getSelection().selectAllChildren(document.querySelector("header .name"))`)
	b.shows("while text is selected; what you see may be old")
	b.do(`getSelection().removeAllRanges()`)
	b.until(`!document.querySelector("main.old")`)
}

func TestPageIsMarkedWhileTheBrokerHangs(t *testing.T) {
	s, b := openBetween(t, startWork(t), nil)
	b.open("group?group=cards")
	b.shows("Group cards")
	b.hurry()
	s.hangs.Store(true)
	b.shows("the broker has not answered yet; what you see may be old")
	b.do(`[...actions.children].find((b) => b.textContent === "Pause").click()`)
	b.shows("waiting for the broker")
}

func TestFailuresAreReportedWhileTheBrokerIsDown(t *testing.T) {
	s, b := openBetween(t, startWork(t), nil)
	b.open("group?group=cards")
	b.shows("Group cards")
	s.down.Store(true)
	b.press("#actions", "Pause")
	b.shows("what you see may be old")
	if text := eval[string](b, "document.body.innerText"); !strings.Contains(text, "the outcome is unknown") {
		t.Errorf("the page does not report the failed action:\n%s", text)
	}
	b.open("group?group=mail")
	b.until(`!document.title.startsWith("Group")`)
	if title := eval[string](b, "document.title"); strings.Contains(title, "Not found") {
		t.Errorf("the title is %q", title)
	}
	s.down.Store(false)
	b.do(`dispatchEvent(new Event("renew"))`)
	b.shows("Not found")
}

func TestPageShowsItsAgeWhileRefreshIsOff(t *testing.T) {
	b := openTab(t, startWork(t).URL)
	b.show("topics") // turns the refresh off
	b.do(`Date.now = ((now) => () => now() + 10 * 60_000)(Date.now)`)
	b.until(`/not refreshed since .*, 10 min ago/.test(document.body.innerText)`)
	b.do(`document.getElementById("refresh").value = "5"`)
	b.until(`!document.body.innerText.includes("not refreshed")`)
}
