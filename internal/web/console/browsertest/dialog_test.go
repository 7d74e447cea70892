package browsertest

import (
	"fmt"
	"sync"
	"testing"

	"github.com/chromedp/chromedp/kb"

	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// submitAndLeave submits the open dialog with a text in its first field, and presses Escape before the broker answers. It
// returns the function that lets the broker answer.
func (b *tab) submitAndLeave(s *between, text string) (answer func()) {
	b.t.Helper()
	const field = `document.querySelector("dialog[open] input")`
	b.until(field)
	s.slow.Lock()
	answer = sync.OnceFunc(s.slow.Unlock)
	b.t.Cleanup(answer)
	numPosts := s.posts.Load()
	b.do(fmt.Sprintf("%s.value = %q; %[1]s.focus()", field, text))
	b.keys("\r")
	testwait.Until(b.t, "the action is sent", func() bool { return s.posts.Load() > numPosts })
	b.keys(kb.Escape)
	b.until("!dialog.open")
	return answer
}

func TestSlowAnswersAreShownAfterEscape(t *testing.T) {
	s, b := openBetween(t, startWork(t), nil)
	for _, x := range []struct{ address, button, text, want string }{
		{"topics", "Create topic", "no spaces", "Create topic: "},
		{"topics", "Create topic", "invoices", "Created topic invoices"},
		{"delayed", "Reschedule", "2017-12-24", "is in the past"},
		{"delayed", "Reschedule", "2h", "is due in 2.0 h"},
	} {
		b.do(`notice.textContent = ""`)
		b.show(x.address)
		b.press("main", x.button)
		answer := b.submitAndLeave(s, x.text)
		b.press("header", "?")
		b.until("dialog.open")
		answer()
		b.until(fmt.Sprintf("notice.innerText.includes(%q)", x.want))
		if !eval[bool](b, "dialog.open") {
			t.Fatalf("the answer %q has closed another dialog", x.want)
		}
		b.press("dialog", "Close")
	}
}

func TestFocusStaysAfterAnAction(t *testing.T) {
	w := startWork(t)
	w.PutSchedules(t)
	b := openTab(t, w.URL)
	wantFocus := func(condition string) {
		t.Helper()
		b.refresh()
		if !eval[bool](b, "((node) => !!("+condition+"))(document.activeElement)") {
			t.Errorf("the focus is on %.80s, want %s", eval[string](b, "document.activeElement.outerHTML"), condition)
		}
	}
	b.show("failed?group=cards&each=1")
	b.press("td", "Retry")
	b.shows("retried 1 message")
	wantFocus(`node.textContent === "Retry" && node.closest("tr.gone")`)
	b.press("td", "Drop")
	b.press("dialog", "Drop")
	b.shows("dropped 1 message")
	wantFocus(`node.textContent === "Drop" && node.closest("tr.gone")`)

	b.show("message?id=" + w.Rows("letters", nil)[0]["id"].(string))
	b.press("section", "Retry")
	b.shows("retried 1 message")
	wantFocus(`node.matches("section")`)

	b.show("group?group=cards")
	b.press("#actions", "Pause")
	b.press("#actions", "Resume")
	b.shows("cards is resumed")
	wantFocus(`node.textContent === "Pause"`)

	b.show("schedules?q=leap")
	b.press("td", "Pause")
	b.until("dialog.open")
	b.refresh() // replaces the button to which the browser would return the focus
	b.press("dialog", "Pause")
	b.shows("schedule leap is paused")
	wantFocus(`node.textContent === "Resume"`)
}

func TestFenceSaysThatTheWorkerExits(t *testing.T) {
	b := openTab(t, startWork(t).URL)
	b.show("consumers?group=cards")
	b.press("td", "Fence")
	b.shows("leasemq work exits")
}

func TestArrowKeysGoOnChoosing(t *testing.T) {
	w := startWork(t)
	w.FailTasks("mail", []string{"a", "b"}, true)
	w.FailTasks("stock", []string{"a"}, true)
	b := openTab(t, w.URL)
	b.show("failed")
	b.do(`document.querySelector("#choice select").focus()`)
	for _, group := range []string{"mail", "stock"} {
		b.keys(kb.ArrowDown)
		b.shows(" of " + group)
		b.refresh()
		if !eval[bool](b, `document.activeElement.matches("#choice select")`) {
			t.Fatalf("at %s, the focus has left the menu", group)
		}
	}
}
