package browsertest

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestButtonsCoverNoColumn(t *testing.T) {
	w := startWork(t)
	w.Leased.Progress("page 7 of 12")
	b := openTab(t, w.URL)
	awaitNote(w, "page 7 of 12")
	b.open("leases?group=cards")
	b.shows("page 7 of 12")
	for _, width := range []int64{700, 1000, 1100, 1280} {
		b.resize(width, 700)
		covered := eval[float64](b, `((td) => { const last = td.previousElementSibling.getBoundingClientRect(), buttons = td.getBoundingClientRect();
			return Math.min(last.right - buttons.left, last.bottom - buttons.top); })(document.querySelector("td.actions"))`)
		if covered > 1 {
			t.Errorf("at a width of %d the buttons cover %.0f pixels", width, covered)
		}
	}
}

func TestLongPropertyNameLeavesRoomOnAPhone(t *testing.T) {
	w := startWork(t)
	m := &client.Message{Topic: "payments", Properties: []client.Property{{Name: strings.Repeat("long", 20), Value: "v"}}}
	sent, err := w.Client.Producer(client.ProducerOptions{}).Send(t.Context(), m)
	if err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	b.resize(375, 700)
	b.open("message?id=" + sent.ID.String())
	b.shows("longlong")
	if left := eval[float64](b, `document.querySelector("dd").getBoundingClientRect().left`); left > 375/2 {
		t.Errorf("the values begin at pixel %.0f of 375", left)
	}
}

func TestTheHeaderHasOneLineOnALaptop(t *testing.T) {
	b := openTab(t, startWork(t).URL)
	for _, width := range []int64{1341, 1366, 1440, 1536, 1680} {
		b.resize(width, 300)
		const withUser = `logout.hidden = false, logout.textContent = "log out administrator", `
		if height := eval[float64](b, withUser+`document.querySelector("header").offsetHeight`); height > 60 {
			t.Errorf("at a width of %d the header is %.0f pixels high", width, height)
		}
	}
}

func TestWideRowsFitALaptop(t *testing.T) {
	w := startWork(t)
	w.PutSchedules(t)
	long := strings.Repeat("customer-4711-", 8)
	send(w, client.Message{Topic: "payments", Tag: consoletest.LongTask, Key: long, UniqueKey: long, Delay: time.Hour})
	schedule := client.Schedule{
		Name: consoletest.LongTask, Cron: "0,15,30,45 8-18 * jan-nov mon-fri", Zone: "America/Argentina/Buenos_Aires",
		Message: client.Message{Topic: "payments", Body: []byte(long)},
	}
	if _, err := w.Client.PutSchedule(t.Context(), schedule, client.PutScheduleOptions{}); err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	for _, address := range []string{"schedules", "delayed"} {
		for _, width := range []int64{970, 1000, 1341, 1920} {
			b.resize(width, 700)
			b.show(address)
			hidden := eval[[]string](b, `[...document.querySelectorAll("td.actions button")].filter((x) =>
				x.getBoundingClientRect().right > x.closest(".scroll").getBoundingClientRect().right).map((x) => x.textContent)`)
			beyond := eval[int](b, `((frame) => frame.scrollWidth - frame.clientWidth)(document.querySelector(".scroll"))`)
			if len(hidden) > 0 || beyond > 0 {
				t.Errorf("%s at a width of %d: %d pixels and the buttons %q are out of sight", address, width, beyond, hidden)
			}
		}
	}
}
