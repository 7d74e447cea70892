package browsertest

import (
	"testing"

	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// TestLogInOverTLS: a browser at another machine, from the form to the end.
func TestLogInOverTLS(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	at, _ := w.ServeFar(consoletest.Elsewhere)
	b := openTab(t, at)
	b.until(`document.querySelector("#login [name=user]")`)
	b.do(`document.querySelector("#login [name=user]").value = "ada"; document.querySelector("#login [name=password]").value = "s3cret"`)
	b.press("#login", "Log in")
	b.shows("payments")
	if cookies := eval[string](b, "document.cookie"); cookies != "" {
		t.Errorf("scripts can read the cookie: %s", cookies)
	}
	b.open("group?group=cards")
	b.press("#actions", "Pause")
	b.shows("console, browser at " + consoletest.Elsewhere)
	b.press("header", "log out ada")
	b.until(`document.querySelector("#login [name=user]")`)
}
