package console

import (
	"net/http"
	"net/url"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestActionWithAForgottenTicketDoesNothing(t *testing.T) {
	w := startWork(t)
	var question struct{ Ticket string }
	w.Ask("matching", url.Values{"group": {"cards"}}, &question)
	newTicket(nil, maxTicketJobs)
	w.Act("drop", url.Values{"group": {"cards"}, "all": {"1"}, "ticket": {question.Ticket}}, http.StatusBadRequest, nil)
	if rows := w.Rows("letters", url.Values{"group": {"cards"}}); len(rows) != len(w.Failed) {
		t.Errorf("%d of %d dead letters are left", len(rows), len(w.Failed))
	}
}

func TestResetRepeatsNoJobThatWasDoneDuringItsQuestion(t *testing.T) {
	w := startWork(t)
	var question struct{ Ticket, Again string }
	w.Act("reset", url.Values{"group": {"cards"}, "to": {"latest"}, "dry": {"1"}}, http.StatusOK, &question)
	if _, err := w.Client.Producer(client.ProducerOptions{}).Send(t.Context(), &client.Message{Topic: "payments"}); err != nil {
		t.Fatal(err)
	}
	batch, err := w.Holder.Pop(t.Context(), client.PopOptions{Topic: "payments", Max: 2, Await: consoletest.Patience})
	if err != nil || len(batch.Deliveries) != 2 {
		t.Fatalf("%+v, %v", batch, err)
	}
	if _, err := w.Holder.Ack(t.Context(), append(batch.Deliveries, w.Leased)...); err != nil {
		t.Fatal(err)
	}
	w.Act("reset", url.Values{"group": {"cards"}, "ticket": {question.Ticket}}, http.StatusOK, &question)
	if question.Again != "0" {
		t.Errorf("%s jobs come again", question.Again)
	}
}

func TestResetRefusesToSkipAnOldJobByRepeatingANewOne(t *testing.T) {
	w := startWork(t)
	var question struct{ Ticket string }
	w.Act("reset", url.Values{"group": {"cards"}, "to": {"latest"}, "dry": {"1"}}, http.StatusOK, &question)
	if _, err := w.Client.Producer(client.ProducerOptions{}).Send(t.Context(), &client.Message{Topic: "payments"}); err != nil {
		t.Fatal(err)
	}
	batch, err := w.Holder.Pop(t.Context(), client.PopOptions{Topic: "payments", Max: 2, Await: consoletest.Patience})
	if err != nil || len(batch.Deliveries) != 2 {
		t.Fatalf("%+v, %v", batch, err)
	}
	if _, err := w.Holder.Ack(t.Context(), batch.Deliveries...); err != nil { // the older w.Leased stays open
		t.Fatal(err)
	}
	w.Act("reset", url.Values{"group": {"cards"}, "ticket": {question.Ticket}}, http.StatusConflict, nil)
	if rows := w.Rows("ready", url.Values{"group": {"cards"}}); len(rows) != 0 {
		t.Errorf("%d done jobs are ready again", len(rows))
	}
}

func TestResetSaysWhenPartOfItsTimeHasBeenDeleted(t *testing.T) {
	w := startWork(t)
	for _, isPurged := range []bool{false, true} {
		if isPurged {
			if err := admin.PurgeTopic(t.Context(), w.Client, "payments"); err != nil {
				t.Fatal(err)
			}
		}
		var question struct{ Deleted string }
		w.Act("reset", url.Values{"group": {"cards"}, "to": {"2020-01-01 00:00"}, "dry": {"1"}}, http.StatusOK, &question)
		if (question.Deleted != "") != isPurged {
			t.Errorf("the question warns %q; purged: %t", question.Deleted, isPurged)
		}
	}
}
