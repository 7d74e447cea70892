package browsertest

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"

	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// These tests cover the time between the press of a button and its question.

func TestActionsUseTheFilterThatTheFieldShows(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	for _, x := range []struct{ address, typed, button, want string }{
		{"failed?group=cards&each=1", "account", "#buttons .danger", "Drop 1 message?"},
		{"failed?group=cards", "key:other", "td .danger", "no message of cards matches"},
		{"failed?group=cards&q=account", "card", "#buttons .danger", "Drop 2 messages?"},
		{"failed?group=cards&q=account", "", "#buttons .danger", "Drop 3 messages?"},
	} {
		b.show(x.address)
		b.do(fmt.Sprintf(`filter.value = %q; filter.dispatchEvent(new Event("input")); document.querySelector(%q).click()`, x.typed, x.button))
		b.until(`notice.textContent || dialog.open && dialog.querySelector(".danger")`)
		if got := eval[string](b, "notice.textContent || question.textContent"); !strings.HasPrefix(got, x.want) {
			t.Fatalf("with %q typed on %s, the page says %q, want %q", x.typed, x.address, got, x.want)
		}
	}
	b.press("dialog", "Drop")
	b.shows("dropped 3 messages")
}

func TestSlowCountIsShownAndCanBeLeft(t *testing.T) {
	w := startWork(t)
	requests := make(chan *http.Request, 1)
	pages := http.NewServeMux()
	pages.Handle("/", &between{console: w.URL})
	for _, path := range []string{"/api/matching", "/api/forms"} {
		pages.HandleFunc(path, func(_ http.ResponseWriter, r *http.Request) {
			requests <- r
			<-r.Context().Done()
		})
	}
	web := httptest.NewServer(pages)
	t.Cleanup(web.Close)
	b := openTab(t, web.URL)
	for _, x := range []struct {
		address, button, text string
		leave                 func()
	}{
		{"failed?group=cards", "Drop", "Counting the jobs", func() { b.keys(kb.Escape) }},
		{"failed?group=cards", "Drop", "Counting the jobs", func() { b.open("topics") }},
		{"topics", "Create topic", "Loading the form", func() { b.press("dialog", "Back") }},
	} {
		b.show(x.address)
		b.press("main", x.button)
		request := <-requests
		if text := eval[string](b, `dialog.open ? dialog.textContent : ""`); !strings.Contains(text, x.text) {
			t.Fatalf("while %s waits for the broker, the dialog says %q", x.button, text)
		}
		x.leave()
		testwait.Until(t, "the request is cancelled", func() bool { return request.Context().Err() != nil })
		b.refresh()
		if eval[bool](b, "!!(dialog.open || notice.textContent)") {
			t.Errorf("after %s was left, the page says: %s", x.button, eval[string](b, "dialog.textContent + notice.textContent"))
		}
	}
}
