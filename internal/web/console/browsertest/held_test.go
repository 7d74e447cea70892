package browsertest

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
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

func TestPointerOnAPayloadDoesNotHoldTheSteps(t *testing.T) {
	j := sendStepJob(startWork(t))
	j.store(savedRun("reserve", 0))
	b := openTab(t, j.URL)
	b.show(j.page())
	b.point("#content pre")
	j.store(plumbing.StepChange{Op: protocol.SaveValue, Name: "charge", Value: []byte(`{"$leasemq":"json","value":"ok"}`)})
	j.reject()
	b.refresh()
	values, buttons := b.column("value or error"), b.column("")
	if !slices.Equal(values, []string{"1", `"ok"`}) || !slices.Contains(buttons, "Retry from here") {
		t.Errorf("the steps have the values %q and the buttons %q", values, buttons)
	}
}

func TestNewRowsComeIntoView(t *testing.T) {
	w := startWork(t)
	reject(w, slices.Repeat([]string{"earlier"}, 25)...)
	b := openTab(t, w.URL)
	b.resize(1341, 500)
	// The pointer is at the other end of the list.
	for address, far := range map[string]string{"&sort=error": "first-child", "&sort=error&down=1": "last-child"} {
		b.show("failed?group=cards&each=1" + address)
		b.point("tbody tr:" + far + " td")
		reject(w, "zero", "zero")
		b.refresh()
		b.do(`window.known = new Set([...document.querySelectorAll("tbody tr")].map((row) => row.dataset.id))`)
		b.release()
		b.until(`!document.querySelector(".release")`)
		numInView := eval[int](b, `[...document.querySelectorAll("tbody tr")].filter((row) => !known.has(row.dataset.id))
			.map((row) => row.getBoundingClientRect()).filter((box) => box.top >= 0 && box.bottom <= innerHeight).length`)
		if numInView != 2 {
			t.Errorf("with %s, %d of 2 new rows are in view", address, numInView)
		}
	}
}
