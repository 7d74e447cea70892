package browsertest

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client/admin"
)

func TestBlockedRowsStayInPlaceIfTheirKeysAreHidden(t *testing.T) {
	w := startWork(t)
	session, jobs := takeJobs(w, "stock", ordered, slices.Concat(numberedJobs(3), numberedJobs(3)))
	w.AddUsers()
	right, err := admin.ParseRight("look group:stock")
	if err := errors.Join(err, admin.SetRights(t.Context(), w.Client, "guest", right)); err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	b.logIn("guest", "gu3st")
	b.resize(1341, 700)
	b.show("blocked?group=stock")
	b.point("tbody a[href*=message]")
	const links = `[...document.querySelectorAll("tbody code")].map((code) => code.textContent)`
	before := eval[[]string](b, links)
	for _, job := range jobs {
		if job.ID.String() == before[0] {
			if _, err := session.Ack(t.Context(), job); err != nil {
				t.Fatal(err)
			}
		}
	}
	b.refresh()
	if after := eval[[]string](b, links); !slices.Equal(after, before) {
		t.Errorf("the rows have changed from %v to %v", before, after)
	}
	b.shows("1 gone")
}

func TestLongNoticeDoesNotCoverTheButtonForNewRows(t *testing.T) {
	w := startWork(t)
	reject(w, slices.Repeat([]string{"declined"}, 12)...)
	b := openTab(t, w.URL)
	b.resize(400, 700)
	b.show("failed?group=cards&each=1")
	b.point("tbody tr:nth-child(8) button")
	reject(w, "declined")
	b.refresh()
	b.do(`void import("./notice.js").then(({ say }) => say("` + strings.Repeat("a long notice ", 12) + `"))`)
	b.shows("a long notice")
	b.until(`((button) => {
		const box = button.getBoundingClientRect();
		return document.elementFromPoint(box.x + box.width / 2, box.y + 2) === button;
	})(document.querySelector(".release button"))`)
}
