package browsertest

import (
	"testing"

	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestSchedulesPage(t *testing.T) {
	w := startWork(t)
	w.PutSchedules(t)
	b := openTab(t, w.URL)
	b.open("schedules?q=leap")
	for _, text := range []string{"30 2 29 2 *", "Europe/Berlin", "skips if open", consoletest.Hostile} {
		b.shows(text)
	}
	b.press("#content", "Pause")
	b.press("dialog", "Pause")
	b.shows("Resume")
	b.press("#content", "Run now")
	b.press("dialog", "Run now")
	b.shows("schedule leap sent message")
	b.press("#content", "Resume")
	b.shows("schedule leap was resumed")
	b.press("#content", "Delete")
	b.press("dialog", "Delete")
	b.shows("schedule leap was deleted")
	b.press("#content", "1 gone")
	b.shows("no schedule matches")

	b.press("main", "Create schedule")
	b.shows("cron expression")
	eval[bool](b, `["name=leap", "topic=payments", "every=365d"].map((x) => x.split("="))
		.every(([name, value]) => document.querySelector("#field-" + name).value = value)`)
	b.press("dialog", "Create")
	b.shows("Created schedule leap")
	b.shows("every 8760h")
}
