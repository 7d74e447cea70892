package console

import (
	"net/http"
	"net/url"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func (w *work) putSchedules(t *testing.T) {
	for _, s := range []client.Schedule{
		{Name: "leap", Cron: "30 2 29 2 *", Zone: "Europe/Berlin", SkipIfOpen: true, Message: client.Message{Body: []byte(hostile)}},
		{Name: "yearly", Every: 365 * 24 * time.Hour},
	} {
		s.Message.Topic = "payments"
		if _, err := w.client.PutSchedule(t.Context(), s, client.PutScheduleOptions{}); err != nil {
			t.Fatal(err)
		}
	}
}

func TestSchedulesAreListedAndDeleted(t *testing.T) {
	w := startWork(t)
	w.putSchedules(t)
	if rows := w.rows("schedules", url.Values{"q": {"zone:berlin"}}); len(rows) != 1 || rows[0]["when"] != "30 2 29 2 *" {
		t.Errorf("the filter finds %v", rows)
	}
	w.act("delete-schedule", url.Values{"name": {"leap"}}, http.StatusOK, nil)
	w.act("delete-schedule", url.Values{"name": {"leap"}}, http.StatusNotFound, nil)
	if rows := w.rows("schedules", nil); len(rows) != 1 || rows[0]["when"] != "every 8760h" {
		t.Errorf("after the deletion: %v", rows)
	}
}

func TestScheduleIsPausedRunAndResumed(t *testing.T) {
	w := startWork(t)
	w.putSchedules(t)
	leap := url.Values{"name": {"leap"}}
	paused := func() any { return w.rows("schedules", url.Values{"q": {"name:leap"}})[0]["paused"] }
	if w.act("pause-schedule", leap, http.StatusOK, nil); paused() != true {
		t.Error("the schedule is not paused")
	}
	var sent struct{ ID client.MessageID }
	w.act("run-schedule", leap, http.StatusOK, &sent)
	if m, err := w.client.FindMessage(t.Context(), sent.ID); err != nil || m.Topic != "payments" {
		t.Errorf("the run has sent %+v: %v", m, err)
	}
	if w.act("resume-schedule", leap, http.StatusOK, nil); paused() != false {
		t.Error("the schedule is still paused")
	}
}

func TestScheduleIsCreatedFromAForm(t *testing.T) {
	w := startWork(t)
	form := url.Values{"name": {"leap"}, "topic": {"payments"}, "cron": {"0 0 30 2 *"}, "skip-if-open": {"yes"}, "body": {"x"}}
	w.act("create-schedule", form, http.StatusBadRequest, nil)
	form.Set("cron", "0 0 29 2 *")
	w.act("create-schedule", form, http.StatusOK, nil)
	form.Set("body", "would replace it")
	w.act("create-schedule", form, http.StatusBadRequest, nil)
	if rows := w.rows("schedules", nil); len(rows) != 1 || rows[0]["body"] != "x" || rows[0]["skip_if_open"] != true {
		t.Errorf("the schedules are %v", rows)
	}
}

func TestSchedulesPage(t *testing.T) {
	w := startWork(t)
	w.putSchedules(t)
	b := openTab(t, w.url)
	b.open("schedules?q=leap")
	for _, text := range []string{"30 2 29 2 *", "Europe/Berlin", "skips if open", hostile} {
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
	b.shows("no schedule matches")

	b.press("main", "Create schedule")
	b.shows("cron expression")
	eval[bool](b, `["name=leap", "topic=payments", "every=365d"].map((x) => x.split("="))
		.every(([name, value]) => document.querySelector("#field-" + name).value = value)`)
	b.press("dialog", "Create")
	b.shows("Created schedule leap")
	b.shows("every 8760h")
}
