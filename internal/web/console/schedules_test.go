package console

import (
	"net/http"
	"net/url"
	"testing"

	"github.com/leasemq/leasemq/client"
)

func TestSchedulesAreListedAndDeleted(t *testing.T) {
	w := startWork(t)
	w.PutSchedules(t)
	if rows := w.Rows("schedules", url.Values{"q": {"zone:berlin"}}); len(rows) != 1 || rows[0]["when"] != "30 2 29 2 *" {
		t.Errorf("the filter finds %v", rows)
	}
	w.Act("delete-schedule", url.Values{"name": {"leap"}}, http.StatusOK, nil)
	w.Act("delete-schedule", url.Values{"name": {"leap"}}, http.StatusNotFound, nil)
	if rows := w.Rows("schedules", nil); len(rows) != 1 || rows[0]["when"] != "every 8760h" {
		t.Errorf("after the deletion: %v", rows)
	}
}

func TestScheduleIsPausedRunAndResumed(t *testing.T) {
	w := startWork(t)
	w.PutSchedules(t)
	leap := url.Values{"name": {"leap"}}
	paused := func() any { return w.Rows("schedules", url.Values{"q": {"name:leap"}})[0]["paused"] }
	if w.Act("pause-schedule", leap, http.StatusOK, nil); paused() != true {
		t.Error("the schedule is not paused")
	}
	var sent struct{ ID client.MessageID }
	w.Act("run-schedule", leap, http.StatusOK, &sent)
	if m, err := w.Client.FindJob(t.Context(), client.JobRef{ID: sent.ID}); err != nil || m.Topic != "payments" {
		t.Errorf("the run has sent %+v: %v", m, err)
	}
	if w.Act("resume-schedule", leap, http.StatusOK, nil); paused() != false {
		t.Error("the schedule is still paused")
	}
}

func TestScheduleIsCreatedFromAForm(t *testing.T) {
	w := startWork(t)
	form := url.Values{"name": {"leap"}, "topic": {"payments"}, "cron": {"0 0 30 2 *"}, "skip-if-open": {"yes"}, "body": {"x"}}
	w.Act("create-schedule", form, http.StatusBadRequest, nil)
	form.Set("cron", "0 0 29 2 *")
	w.Act("create-schedule", form, http.StatusOK, nil)
	form.Set("body", "would replace it")
	w.Act("create-schedule", form, http.StatusBadRequest, nil)
	if rows := w.Rows("schedules", nil); len(rows) != 1 || rows[0]["body"] != "x" || rows[0]["skip_if_open"] != true {
		t.Errorf("the schedules are %v", rows)
	}
}
