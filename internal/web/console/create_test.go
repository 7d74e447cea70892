package console

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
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
	b := openTab(t, w.url)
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
	r, err := w.client.GroupRules(ctx, "mailer")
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

	s, err := w.client.Register(ctx, "mailer", client.RegisterOptions{})
	if err != nil {
		t.Fatal(err)
	}
	batch, err := s.Pop(ctx, client.PopOptions{Topic: "emails", Max: 2, Await: patience})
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

func TestRefusedFormsChangeNothing(t *testing.T) {
	w := startWork(t)
	w.awaitDeadCopies()
	before := w.engine.Stats()
	for _, x := range []struct {
		path, form string
		code       int
		want       string
	}{
		{"create-topic", "name=a+b", http.StatusBadRequest, "a b"},
		{"create-topic", "name=payments", http.StatusConflict, "exists"},
		{"create-topic", "name=t&queues=0", http.StatusBadRequest, "1 to 1024"},
		{"create-topic", "name=t&max-age=1ms", http.StatusBadRequest, "max age"},
		{"create-topic", "name=t&unique-until=never", http.StatusBadRequest, "must be one of"},
		{"create-topic", "name=t&queues=500&priorities=yes", http.StatusBadRequest, "341"},
		{"create-group", "name=g&topic=missing", http.StatusNotFound, "no topic missing"},
		{"create-group", "name=g&max-failures=0", http.StatusBadRequest, "max failures cannot be 0"},
		{"create-group", "name=g&max-failures=300", http.StatusBadRequest, "max failures cannot be 300"},
		{"create-group", "name=g&invisible=-5s", http.StatusBadRequest, "must be a duration"},
		{"send", "topic=missing", http.StatusNotFound, "missing"},
		{"send", "topic=payments&priority=high", http.StatusBadRequest, "priorities"},
		{"send", "topic=payments&delay=soon", http.StatusBadRequest, "must be a duration"},
		{"send", "topic=payments&properties=novalue", http.StatusBadRequest, "name=value"},
		{"send", "topic=payments&body=" + strings.Repeat("x", maxSendBody), http.StatusBadRequest, "command line"},
	} {
		form, err := url.ParseQuery(x.form)
		if err != nil {
			t.Fatal(err)
		}
		var got struct{ Error string }
		if w.act(x.path, form, x.code, &got); !strings.Contains(got.Error, x.want) {
			t.Errorf("%s %.60s: got %q, want %q", x.path, x.form, got.Error, x.want)
		}
	}
	counts := func(stats []protocol.Stat) (text string) {
		for _, s := range stats {
			if s.Name == "topics" || s.Name == "groups" || s.Name == "messages_sent" {
				text += fmt.Sprint(s)
			}
		}
		return text
	}
	if was, is := counts(before), counts(w.engine.Stats()); was != is {
		t.Errorf("%s became %s", was, is)
	}
}

func TestFormsNeedTheUsersRights(t *testing.T) {
	w := startWork(t)
	w.addUsers()
	right, err := client.ParseRight("look *")
	if err := errors.Join(err, w.client.AddUser(t.Context(), "clerk", "cl3rk", right)); err != nil {
		t.Fatal(err)
	}
	clerk := w.visitor()
	clerk.logIn("clerk", "cl3rk", http.StatusOK)
	for _, path := range []string{"send", "create-topic", "create-group"} {
		clerk.post(path, url.Values{"name": {"new"}, "topic": {"payments"}}, http.StatusForbidden)
	}
}
