package console

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestFailedJobsAreShownAndSelectedByTag(t *testing.T) {
	w := startWork(t)
	tags := []string{"mail", "mail.bulk", "mail", hostile}
	for _, x := range []struct{ group, list, action string }{{"dead", "letters", "drop"}, {"busy", "retrying-jobs", "retry-now"}} {
		w.failTasks(x.group, tags, x.list == "letters")
		listed := func(filter string) (got []string) {
			for _, row := range w.rows(x.list, url.Values{"group": {x.group}, "q": {filter}}) {
				got = append(got, row["tag"].(string))
			}
			return got
		}
		if got := listed(""); !slices.Equal(got, tags) {
			t.Errorf("%s has the tags %q, want %q", x.list, got, tags)
		}
		if got := listed("tag:mail"); !slices.Equal(got, []string{"mail", "mail"}) {
			t.Errorf("%s has the tags %q for the filter tag:mail", x.list, got)
		}
		var done actAnswer
		if w.act(x.action, url.Values{"group": {x.group}, "q": {"tag:mail"}}, http.StatusOK, &done); done != (actAnswer{"2", "2"}) {
			t.Errorf("%s: %+v, want two jobs", x.action, done)
		}
	}

	b := openTab(t, w.url)
	b.open("failed?group=dead&each=1")
	b.shows("mail.bulk")
	b.shows(hostile)
}

// failTasks sends one job for each tag to the topic with the group's name, and rejects it or fails its first attempt.
func (w *work) failTasks(group string, tags []string, reject bool) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), patience)
	defer cancel()
	rules := client.GroupOptions{BackOff: client.BackOffFixed, BackOffMin: time.Hour}
	if err := errors.Join(w.client.CreateTopic(ctx, group, 1), w.client.CreateGroupWith(ctx, group, rules)); err != nil {
		w.t.Fatal(err)
	}
	s, err := w.client.Register(ctx, group, client.RegisterOptions{})
	if err != nil {
		w.t.Fatal(err)
	}
	producer := w.client.Producer(client.ProducerOptions{})
	for _, tag := range tags {
		if _, err := producer.Send(ctx, &client.Message{Topic: group, Tag: tag}); err != nil {
			w.t.Fatal(err)
		}
		batch, err := s.Pop(ctx, client.PopOptions{Topic: group, Await: patience})
		if err != nil || len(batch.Deliveries) != 1 {
			w.t.Fatalf("%+v, %v", batch, err)
		}
		if d := batch.Deliveries[0]; reject {
			err = s.Reject(ctx, d, "no")
		} else {
			err = s.Fail(ctx, d, "busy")
		}
		if err != nil {
			w.t.Fatal(err)
		}
	}
}
