package browsertest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestOperatorOverridesASettingAndHandsItBack(t *testing.T) {
	w := startWork(t)
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() {
		rules := client.GroupOptions{MaxRate: 20, RatePer: time.Minute}
		worker := w.Client.Consumer("mail", "emails", client.ConsumerOptions{Create: true, GroupOptions: rules})
		ended <- worker.Run(ctx, func(context.Context, *client.Delivery) error { return nil })
	}()
	t.Cleanup(func() { stop(); <-ended })
	testwait.Until(t, "the worker runs", func() bool {
		rows := w.Rows("groups", map[string][]string{"q": {"group:mail"}})
		return len(rows) == 1 && rows[0]["consumers"] == 1.0
	})
	b := openTab(t, w.URL)
	b.show("group?group=mail")
	const row = `tr[data-key*='"max rate"']`
	want := func(value, source string) {
		t.Helper()
		b.until(fmt.Sprintf(`((cells) => cells[1].innerText === %q && cells[2].innerText === %q)(document.querySelector(%q).cells)`,
			value, source, row))
	}
	if !eval[bool](b, `content.innerText.includes("20/m")`) {
		t.Fatal("the page does not show the rate with its period")
	}
	want("20/m", "workers")

	b.press(row, "Change")
	for _, x := range []struct{ typed, answer string }{{"5", "max rate needs its period"}, {"5/h", "max rate of mail is now 5/h"}} {
		b.do(fmt.Sprintf(`document.getElementById("field-max-rate").value = %q`, x.typed))
		b.press("dialog", "Change")
		b.shows(x.answer)
	}
	want("5/h\nworkers: 20/m", "operator")

	b.press(row, "Hand back")
	b.shows("It changes from 5/h to 20/m.")
	b.press("dialog", "Hand back")
	want("20/m", "workers")
}

func TestRefusedLimitSaysHowToRemoveIt(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.show("group?group=cards")
	for _, x := range []struct{ name, limit string }{{"max rate", "20/m"}, {"max running", "5"}, {"max total", "1h"}} {
		row := fmt.Sprintf(`tr[data-key*='%q']`, x.name)
		submit := func(text string) {
			b.do(fmt.Sprintf(`dialog.querySelector("input").value = %q`, text))
			b.press("dialog", "Change")
		}
		wantValue := func(value string) {
			t.Helper()
			b.until(fmt.Sprintf(`!dialog.open && document.querySelector(%q).cells[1].innerText === %q`, row, value))
		}
		b.press(row, "Change")
		submit(x.limit)
		wantValue(x.limit)
		b.press(row, "Change")
		submit("none")
		b.shows(`to remove the limit, write "no limit"`)
		submit("No limit")
		wantValue("no limit")
	}
	got := eval[string](b, `[...document.querySelectorAll(".rules tbody tr")]
		.filter((row) => row.cells[2].innerText === "operator").map((row) => row.cells[0].innerText).join()`)
	if got != "max total,max rate,max running" {
		t.Errorf("the operator's settings are %s, want only the changed ones", got)
	}
}

func TestGroupListsTheKeysWithLimitsOfTheirOwn(t *testing.T) {
	w, ctx := startWork(t), t.Context()
	limit := client.KeyLimit{Running: new(3), Rate: 20, RatePer: time.Minute, Budget: 90_000, BudgetPer: time.Minute}
	err := errors.Join(
		w.Client.SetKeyLimit(ctx, "cards", "big", limit), w.Client.PauseKey(ctx, "cards", consoletest.Hostile),
		w.Client.SetKeyLimit(ctx, "cards", "free", client.KeyLimit{Rate: client.NoKeyLimit}),
		w.Client.PauseKeyFor(ctx, "cards", "free", 5*time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	b.show("group?group=cards")
	b.wantFirst("order key", consoletest.Hostile)
	b.showsRow(consoletest.Hostile, "until it is resumed")
	b.showsRow("big", "3", "20/m", "90000/m")
	b.showsRow("free", "the group's", "no limit", "for 5.0 h more")
}
