package browsertest

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestSearchInTheBrowser(t *testing.T) {
	w := startWork(t)
	users := w.SendUsers("users", 100)
	w.FailAt(w.Leased, "KeyError: 'email'", 12)
	b := openTab(t, w.URL)
	search := func(text string) {
		b.do(`document.getElementById("search").select()`)
		b.keys(text + "\r")
	}
	search("user17")
	b.shows("Search for user17")
	b.shows(users[17].ID.String())

	search("'user18'")
	b.shows(users[18].ID.String())
	search(`"no such text"`)
	b.shows("try its words without the quotes")

	search(`"` + w.Leased.ID.String() + `"`)
	b.shows("KeyError: 'email' [at app.py:12]")
	b.shows("Traceback:\n" + consoletest.Hostile)
	if page := eval[string](b, "document.documentElement.outerHTML"); strings.Contains(page, "<img") {
		t.Errorf("a traceback became markup: %s", page)
	}
}
