package browsertest

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestOutputAndResultInTheBrowser(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.open("message?id=" + w.Leased.ID.String())
	emitted := ""
	for _, chunk := range []string{"output " + consoletest.Hostile, " and more"} {
		if err := w.Leased.Emit([]byte(chunk)); err != nil {
			t.Fatal(err)
		}
		emitted += chunk
		b.shows(emitted) // the page refreshes by itself
	}
	w.FinishWith("result " + consoletest.Hostile)
	b.shows("result " + consoletest.Hostile)
	if page := eval[string](b, "document.documentElement.outerHTML"); strings.Contains(page, "<img") {
		t.Errorf("the output or the result became markup: %s", page)
	}
}
