package browsertest

import (
	"fmt"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// fill opens a form and sets its fields, given as pairs of name and value.
func (b *tab) fill(form string, pairs ...string) {
	b.t.Helper()
	b.press("#actions", form)
	b.until(fmt.Sprintf(`dialog.open && dialog.querySelector("h2").textContent === %q`, form))
	for i := 0; i < len(pairs); i += 2 {
		b.do(fmt.Sprintf(`document.getElementById(%q).value = %q`, "field-"+pairs[i], pairs[i+1]))
	}
}

func TestTopicGroupAndMessageAreCreatedInTheBrowser(t *testing.T) {
	w := startWork(t)
	ctx := t.Context()
	b := openTab(t, w.URL)
	b.show("")
	b.fill("Create topic", "name", "emails", "queues", "many", "max-size", "64", "unique-until", "ended",
		"priorities", "yes")
	b.press("dialog", "Create")
	b.shows(`queues must be a whole number, not "many"`)
	b.do(`document.getElementById("field-queues").value = "2"`) // the other fields have kept their values
	b.press("dialog", "Create")
	b.shows("Created topic emails")
	b.show("topics?q=emails")
	b.shows("64MB")

	b.show("")
	b.fill("Create group", "name", "mailer", "topic", "emails", "invisible", "2m", "max-failures", "5", "ordered", "yes",
		"max-rate", "100")
	b.press("dialog", "Create")
	b.shows("Created group mailer")
	r, err := clienthook.Of(w.Client).GroupRules(ctx, "mailer")
	if err != nil || r.InvisibleMs != 120_000 || r.MaxFailures != 5 || !r.Ordered || r.MaxRate != 100 {
		t.Errorf("%+v, %v", r, err)
	}

	b.show("group?group=mailer")
	b.fill("Send message", "body", "two\nlines", "key", "k", "unique-key", "u", "properties", "a=b=c", "priority", "high")
	b.press("dialog", "Send")
	b.shows("Sent message")
	b.fill("Send message")
	b.press("dialog", "Send")
	b.shows("Nothing was sent, because the unique key")

	s, err := w.Client.Register(ctx, "mailer", client.RegisterOptions{})
	if err != nil {
		t.Fatal(err)
	}
	batch, err := s.Pop(ctx, client.PopOptions{Topic: "emails", Max: 2, Await: consoletest.Patience})
	if err != nil || len(batch.Deliveries) != 1 {
		t.Fatalf("%+v, %v", batch, err)
	}
	d := batch.Deliveries[0]
	if d.Priority() != client.PriorityHigh {
		t.Errorf("the priority is %v", d.Priority())
	}
	body, _ := d.Body()
	if value, _ := d.Property("a"); string(body) != "two\nlines" || d.Key() != "k" || value != "b=c" {
		t.Errorf("got body %q, key %q and property %q", body, d.Key(), value)
	}
}
