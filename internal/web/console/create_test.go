package console

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/protocol"
)

func TestRefusedFormsChangeNothing(t *testing.T) {
	w := startWork(t)
	w.AwaitDeadCopies()
	before := w.Engine.Stats()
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
		{"create-group", "name=g&max-key-rate=2&rate-per=1m", http.StatusBadRequest, "as 2/m"},
		{"create-group", "name=g&max-key-rate=2/2h", http.StatusBadRequest, "at most 1h"},
		{"create-group", "name=g&max-key-rate=0/m", http.StatusBadRequest, "such as 20/m"},
		{"create-group", "name=g&max-key-rate=2/m&key-rate-per=10s", http.StatusBadRequest, "different periods"},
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
		if w.Act(x.path, form, x.code, &got); !strings.Contains(got.Error, x.want) {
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
	if was, is := counts(before), counts(w.Engine.Stats()); was != is {
		t.Errorf("%s became %s", was, is)
	}
}

func TestARateInTheFormSetsItsPeriod(t *testing.T) {
	w := startWork(t)
	for budget, status := range map[string]int{"90000": http.StatusBadRequest, "0": http.StatusBadRequest, "90000/m": http.StatusOK} {
		w.Act("create-group", url.Values{"name": {"budgeted"}, "budget": {budget}}, status, new(any))
	}
	w.Act("create-group", url.Values{"name": {"g"}, "max-key-rate": {"20/m"}, "max-rate": {"900/h"}}, http.StatusOK, new(any))
	g, err := w.Client.ShowGroup(t.Context(), "g")
	if err != nil {
		t.Fatal(err)
	}
	if r := g.Rules; r.MaxKeyRate != 20 || r.KeyRatePerMs != 60_000 || r.MaxRate != 900 || r.RatePerMs != 3_600_000 {
		t.Errorf("the group has the rules %+v", r)
	}
}

func TestFormsNeedTheUsersRights(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	right, err := admin.ParseRight("look *")
	if err := errors.Join(err, admin.AddUser(t.Context(), w.Client, "clerk", "cl3rk", nil, right)); err != nil {
		t.Fatal(err)
	}
	clerk := newVisitor(w)
	clerk.logIn("clerk", "cl3rk", http.StatusOK)
	for _, path := range []string{"send", "create-topic", "create-group"} {
		clerk.post(path, url.Values{"name": {"new"}, "topic": {"payments"}}, http.StatusForbidden)
	}
}
