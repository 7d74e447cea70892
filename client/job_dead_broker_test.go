package client_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/codec"
)

// rejecter sends messages to the topic "jobs" and rejects them in the group "billing".
type rejecter struct {
	*client.Client
	t       *testing.T
	session *client.Session
}

func withRejecter(t *testing.T, f func(*testing.T, *rejecter)) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		s, err := c.Register(t.Context(), "billing", client.RegisterOptions{Create: true})
		must(t, err)
		f(t, &rejecter{c, t, s})
	})
}

func (r *rejecter) pop(topic string) []*client.Delivery {
	r.t.Helper()
	b, err := r.session.Pop(r.t.Context(), client.PopOptions{Topic: topic, Max: 100, Create: true})
	must(r.t, err)
	return b.Deliveries
}

func (r *rejecter) kill(m client.Message) client.MessageID {
	r.t.Helper()
	m.Topic = "jobs"
	sent, err := r.Producer(client.ProducerOptions{Create: true}).Send(r.t.Context(), &m)
	must(r.t, err)
	for _, d := range r.pop("jobs") {
		if d.ID == sent.ID {
			must(r.t, r.session.Reject(r.t.Context(), d, "no customer"))
		}
	}
	return sent.ID
}

// copies returns the messages of %DLQ%billing.
func (r *rejecter) copies() []*client.Delivery {
	r.t.Helper()
	time.Sleep(time.Second)
	s, err := r.Register(r.t.Context(), "alarms", client.RegisterOptions{Create: true})
	must(r.t, err)
	b, err := s.Pop(r.t.Context(), client.PopOptions{Topic: "%DLQ%billing", Max: 100, Create: true})
	must(r.t, err)
	return b.Deliveries
}

func TestDeadLetterIsCopiedBeforeItIsRemoved(t *testing.T) {
	for name, remove := range map[string]func(*rejecter, client.MessageID) error{
		"drop": func(r *rejecter, id client.MessageID) error {
			_, err := r.DropDead(r.t.Context(), "billing", client.DeadQuery{ID: id}, client.DeadOptions{})
			return err
		},
		"retry": func(r *rejecter, id client.MessageID) error {
			_, err := r.RetryDead(r.t.Context(), "billing", client.DeadQuery{ID: id}, client.DeadOptions{})
			return err
		},
		"cancel": func(r *rejecter, id client.MessageID) error {
			_, err := r.CancelJob(r.t.Context(), client.JobRef{ID: id})
			return err
		},
		"reset": func(r *rejecter, _ client.MessageID) error {
			_, err := r.ResetGroup(r.t.Context(), "billing", client.Latest(), client.ResetOptions{DropDead: true})
			return err
		},
		"purge":        func(r *rejecter, _ client.MessageID) error { return admin.PurgeTopic(r.t.Context(), r.Client, "jobs") },
		"topic delete": func(r *rejecter, _ client.MessageID) error { return admin.DeleteTopic(r.t.Context(), r.Client, "jobs") },
		"group delete": func(r *rejecter, _ client.MessageID) (err error) {
			must(r.t, r.session.Close(r.t.Context()))
			must(r.t, admin.DeleteGroup(r.t.Context(), r.Client, "billing"))
			r.session, err = r.Register(r.t.Context(), "billing", client.RegisterOptions{Create: true})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRejecter(t, func(t *testing.T, r *rejecter) {
				for range 20 {
					must(t, remove(r, r.kill(client.Message{})))
					if n, err := admin.CountDead(t.Context(), r.Client, "billing", ""); err != nil || n > 0 {
						t.Fatalf("%d dead letters are left: %v", n, err)
					}
				}
				if n := len(r.copies()); n != 20 {
					t.Errorf("%d copies of 20 dead letters", n)
				}
			})
		})
	}
}

func TestCopyNamesItsDeadLetterWhateverItsProperties(t *testing.T) {
	many := make([]client.Property, codec.MaxProperties)
	for i := range many {
		many[i] = client.Property{Name: fmt.Sprint("p", i), Value: "v"}
	}
	long := client.Property{Name: "long", Value: strings.Repeat("x", codec.MaxPropertyBytes-20)}
	for name, x := range map[string]struct {
		properties []client.Property
		omitted    string
	}{
		"many":  {many, "6"},
		"long":  {[]client.Property{long, many[0]}, "1"},
		"stale": {[]client.Property{many[0], {Name: "leasemq-dead-id", Value: "earlier"}}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			withRejecter(t, func(t *testing.T, r *rejecter) {
				id := r.kill(client.Message{Properties: x.properties})
				copies := r.copies()
				if len(copies) != 1 {
					t.Fatalf("%d copies", len(copies))
				}
				got := map[string]string{}
				for _, p := range copies[0].Properties() {
					got[p.Name] = p.Value
				}
				if got["leasemq-dead-id"] != id.String() || got["leasemq-dead-error"] != "no customer" ||
					got["p0"] != "v" || got["leasemq-dead-omitted-properties"] != x.omitted {
					t.Errorf("%.20q", got)
				}
			})
		})
	}
}

func TestRetriedDeadLetterRunsAfterItsDeadline(t *testing.T) {
	for _, to := range []string{"", "again"} {
		withRejecter(t, func(t *testing.T, r *rejecter) {
			must(t, r.CreateTopicWith(t.Context(), "again", client.TopicOptions{Queues: 1}))
			id := r.kill(client.Message{StartWithin: time.Second})
			time.Sleep(time.Minute)
			_, err := r.RetryDead(t.Context(), "billing", client.DeadQuery{ID: id}, client.DeadOptions{To: to})
			must(t, err)
			for attempt := range 2 {
				time.Sleep(time.Minute)
				got := append(r.pop("jobs"), r.pop("again")...)
				if len(got) != 1 {
					t.Fatalf("to %q, attempt %d: %d messages", to, attempt+1, len(got))
				}
				// The lease expires.
			}
		})
	}
}

func TestRetryAndDropOfAnIDThatIsNoDeadLetter(t *testing.T) {
	withRejecter(t, func(t *testing.T, r *rejecter) {
		q := client.DeadQuery{ID: r.kill(client.Message{})}
		_, err := r.DropDead(t.Context(), "billing", q, client.DeadOptions{})
		must(t, err)
		_, dropErr := r.DropDead(t.Context(), "billing", q, client.DeadOptions{})
		_, retryErr := r.RetryDead(t.Context(), "billing", q, client.DeadOptions{})
		if !errors.Is(dropErr, client.ErrNotDead) || !errors.Is(retryErr, client.ErrNotDead) {
			t.Errorf("drop: %v; retry: %v", dropErr, retryErr)
		}
		_, err = r.RetryDead(t.Context(), "billing", q, client.DeadOptions{DryRun: true})
		must(t, err)
	})
}

func TestEmptyQueryDeletesJobsOnlyWithEverything(t *testing.T) {
	withRejecter(t, func(t *testing.T, r *rejecter) {
		r.kill(client.Message{})
		for _, q := range []client.DeadQuery{{}, {Words: " "}, {Messages: true, AnswerWithin: time.Second}, {DiedAfter: time.Time{}.Local()}} {
			if _, err := r.DropDead(t.Context(), "billing", q, client.DeadOptions{}); !errors.Is(err, client.ErrInvalid) {
				t.Errorf("DropDead(%+v) returned %v, want ErrInvalid", q, err)
			}
		}
		if _, err := r.CancelRetrying(t.Context(), "billing", client.RetryQuery{}, client.BulkOptions{}); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("CancelRetrying returned %v, want ErrInvalid", err)
		}
		if got, err := r.DropDead(t.Context(), "billing", client.DeadQuery{}, client.DeadOptions{Everything: true}); err != nil || got.Done != 1 {
			t.Errorf("DropDead with Everything returned %+v and %v, want one dropped job", got, err)
		}
	})
}

func TestASelectionLimitsADropToWhatItsLatestDryRunHasCounted(t *testing.T) {
	withRejecter(t, func(t *testing.T, r *rejecter) {
		var selection client.Selection
		drop := func(q client.DeadQuery, dryRun bool) uint64 {
			t.Helper()
			got, err := r.DropDead(t.Context(), "billing", q, client.DeadOptions{Everything: true, DryRun: dryRun, Selection: &selection})
			must(t, err)
			return got.Done
		}
		r.kill(client.Message{Key: "first"})
		r.kill(client.Message{Key: "second"})
		if n := drop(client.DeadQuery{}, false); n != 0 {
			t.Errorf("an empty selection has dropped %d jobs", n)
		}

		drop(client.DeadQuery{Key: "first"}, true)
		drop(client.DeadQuery{Key: "second"}, true)
		r.kill(client.Message{Key: "third"})
		drop(client.DeadQuery{}, false)
		var left []string
		for letter, err := range r.DeadLetters(t.Context(), "billing", client.DeadQuery{}) {
			must(t, err)
			left = append(left, letter.Key)
		}
		slices.Sort(left)
		if want := []string{"first", "third"}; !slices.Equal(left, want) {
			t.Errorf("the dead letters are %q, want %q", left, want)
		}
	})
}
