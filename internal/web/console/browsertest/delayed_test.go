package browsertest

import (
	"net/url"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestFilterOfDelayedMessagesAppliesAllTerms(t *testing.T) {
	w := startWork(t)
	for i, key := range []string{"order-7", "order-70", "refund-7"} {
		send(w, client.Message{Topic: "mails", Key: key, Delay: time.Duration(i+1) * time.Hour})
	}
	b := openTab(t, w.URL)
	for filter, want := range map[string][]string{
		"key:order-7": {"order-7"}, "order 7": {"order-7", "order-70"}, "due:>150m due:>90m": {"refund-7"},
	} {
		b.open("delayed?topic=mails&q=" + url.QueryEscape(filter))
		b.refresh()
		if got := eval[[]string](b, `[...document.querySelectorAll("td[data-title=key]")].map((td) => td.textContent)`); !slices.Equal(got, want) {
			t.Errorf("%s lists %q, want %q", filter, got, want)
		}
	}
	b.open("topics?topic=mails")
	b.shows("3 delayed messages")
}

func TestRescheduleRefusesThePastAndAcceptsItsExample(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.open("delayed")
	b.press("td", "Reschedule")
	const field = `document.querySelector("dialog[open] input")`
	b.until(field)
	example := regexp.MustCompile(`at [-\d]+ [:\d]+ \(UTC\)`).FindString(eval[string](b, "dialog.innerText"))
	b.do(field + `.value = "2017-12-24 15:00"`)
	b.keys("\r")
	b.until(`/in the past|is due/.test(document.body.innerText)`)
	if !eval[bool](b, field+`?.value === "2017-12-24 15:00"`) {
		t.Fatalf("the question is gone: %s", eval[string](b, "notice.innerText"))
	}
	b.do(field + `.value = "2999-01-01 15:00"`)
	b.keys("\r")
	b.shows("A message can be delayed for at most 365 days")
	b.do(field + `.value = "` + example + `"`)
	b.keys("\r")
	b.shows("message " + w.Later.ID.String() + " (key later) is due in")
}

func TestFilterOfDelayedMessagesFindsTheShownID(t *testing.T) {
	w := startWork(t)
	send(w, client.Message{Topic: "payments", Key: "other", Delay: time.Hour})
	send(w, client.Message{Topic: "mails", Delay: time.Hour})
	b := openTab(t, w.URL)
	id := w.Later.ID.String()
	for _, query := range []string{"topic=payments&q=" + id, "topic=payments&q=" + id[1:], "topic=mails&q=" + id} {
		b.show("delayed?" + query)
		if got := b.column("key"); !slices.Equal(got, []string{"later"}) {
			t.Errorf("%s lists the keys %q, want only later", query, got)
		}
	}
}

func TestFilterByIDKeepsTheTotalsOfDelayedMessages(t *testing.T) {
	w := startWork(t)
	send(w, client.Message{Topic: "payments", Delay: time.Hour})
	send(w, client.Message{Topic: "mails", Delay: time.Hour})
	b := openTab(t, w.URL)
	b.show("delayed?q=id:" + w.Later.ID.String())
	const want = "Delayed: 2 messages of payments, payments (2)mails (1)"
	if got := eval[string](b, `title.textContent + ", " + choice.textContent`); got != want {
		t.Errorf("the page says %q, want %q", got, want)
	}
}

func TestJobThatIsRescheduledBeyondThePageIsNotStruckOut(t *testing.T) {
	w := startWork(t)
	batch := slices.Repeat([]*client.Message{{Delay: 48 * time.Hour}}, numLong)
	if _, err := w.Client.Producer(client.ProducerOptions{}).SendBatch(t.Context(), "payments", batch); err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	b.show("delayed?topic=payments")
	b.press("td", "Reschedule")
	b.until(`document.activeElement.matches("dialog input")`)
	b.keys("5d\r")
	b.until(`document.querySelector(".release")`)
	b.wantFirst("due", "in 5 days")
}
