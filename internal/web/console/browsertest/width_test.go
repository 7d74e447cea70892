package browsertest

import "testing"

// Buttons stay at the right edge of a table that is too wide, where they cover its last columns.
func TestLeasesFitASmallLaptop(t *testing.T) {
	w := startWork(t)
	w.Leased.Progress("page 7 of 12")
	b := openTab(t, w.URL)
	awaitNote(w, "page 7 of 12")
	b.open("leases?group=cards")
	b.shows("page 7 of 12")
	for _, width := range []int64{1100, 1280} {
		b.resize(width, 700)
		covered := eval[float64](b, `((td) => td.previousElementSibling.getBoundingClientRect().right - td.getBoundingClientRect().left)(document.querySelector("td.actions"))`)
		if covered > 1 {
			t.Errorf("at a width of %d the buttons cover %.0f pixels", width, covered)
		}
	}
}

func TestTheHeaderHasOneLineOnALaptop(t *testing.T) {
	b := openTab(t, startWork(t).URL)
	for _, width := range []int64{1366, 1440, 1536, 1680} {
		b.resize(width, 300)
		const withUser = `logout.hidden = false, logout.textContent = "log out administrator", `
		if height := eval[float64](b, withUser+`document.querySelector("header").offsetHeight`); height > 60 {
			t.Errorf("at a width of %d the header is %.0f pixels high", width, height)
		}
	}
}
