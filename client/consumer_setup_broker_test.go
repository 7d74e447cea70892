package client_test

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// A consumer whose topic is new says so once, and names what may have been meant.
func TestConsumerOfANewTopic(t *testing.T) {
	for _, x := range []struct{ group, topic, want string }{
		{"billing", "orders", ""},
		{"orders", "billing", `which did not exist" group=orders topic=billing consumer=me hint="orders is a topic: are group and topic swapped?"`},
		{"billing", "ordres", `which did not exist" group=billing topic=ordres consumer=me hint="did you mean orders?"`},
		{"billing", "invoices", `which did not exist" group=billing topic=invoices`},
	} {
		inHouse(t, func(t *testing.T, h *house) {
			c, _ := h.process()
			defer c.Close()
			h.send(c, "orders", 1)
			for run := range 2 {
				var log logtest.Buffer
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				k := c.Consumer(x.group, x.topic, client.ConsumerOptions{ConsumerID: "me", Create: true, Logger: slog.New(slog.NewTextHandler(&log, nil))})
				if err := k.Run(ctx, func(context.Context, *client.Delivery) error { return nil }); err != nil {
					t.Error(err)
				}
				cancel()
				most := 0
				if run == 0 && x.want != "" { // the second run finds the topic
					most = 1
				}
				if strings.Count(log.String(), "\n") != most || most > 0 && !strings.Contains(log.String(), x.want) {
					t.Errorf("%s, %s: run %d logged\n%s", x.group, x.topic, run, &log)
				}
			}
		})
	}
}

// Without Create a missing topic or group ends Run, with an error that names the one that may have been meant.
func TestConsumerOfAMissingTopic(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.send(c, "orders", 1)
		if err := c.CreateGroupWith(t.Context(), "billing", client.GroupOptions{}); err != nil {
			t.Fatal(err)
		}
		for _, x := range []struct {
			group, topic string
			is           error
			hint         string
		}{
			{"billing", "ordres", client.ErrTopicNotFound, "; did you mean orders?"},
			{"biling", "orders", client.ErrGroupNotFound, "; did you mean billing?"},
			{"orders", "billing", client.ErrGroupNotFound, "; billing is a group: are group and topic swapped?"},
			{"billing", "invoices", client.ErrTopicNotFound, `no topic invoices; to create it, run "leasemq topic create invoices", or set Create in leasemq's Go client`},
			{"shipping", "orders", client.ErrGroupNotFound, `to create it, run "leasemq group create shipping", or set Create in leasemq's Go client`},
		} {
			err := c.Consumer(x.group, x.topic, client.ConsumerOptions{}).Run(t.Context(), func(context.Context, *client.Delivery) error { return nil })
			if !errors.Is(err, x.is) || !strings.HasSuffix(err.Error(), x.hint) {
				t.Errorf("%s, %s: got %q, want %q", x.group, x.topic, err, x.hint)
			}
		}
	})
}

// runKeyed has a consumer with 4 workers handle 8 copies of m, of which the earlier ones take longer. started runs
// while the consumer waits for them. It returns the order in which they finished, and the consumer's warnings.
func runKeyed(t *testing.T, c *client.Client, o client.ConsumerOptions, m client.Message, started func()) ([]int, string) {
	var log logtest.Buffer
	var mu sync.Mutex
	var finished []int
	var run sync.WaitGroup
	o.Create, o.Workers = true, 4
	o.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	run.Go(func() {
		err := c.Consumer("group", "jobs", o).Run(ctx, func(_ context.Context, d *client.Delivery) error {
			time.Sleep(time.Duration(8-d.Offset) * 100 * time.Millisecond)
			mu.Lock()
			defer mu.Unlock()
			finished = append(finished, int(d.Offset))
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	})
	time.Sleep(time.Second)
	started()
	for i := range 8 {
		m.Topic, m.Body = "jobs", []byte(strconv.Itoa(i))
		_, err := c.Producer(client.ProducerOptions{}).Send(t.Context(), &m)
		must(t, err)
	}
	run.Wait()
	return finished, log.String()
}

func TestConsumerKeepsOrderOrWarnsOnce(t *testing.T) {
	orderKey, key := client.Message{OrderKey: "k"}, client.Message{Key: "k"}
	ordered, limited := &client.GroupOptions{Ordered: true}, &client.GroupOptions{MaxPerKey: 2}
	// Python workers and "leasemq work" log these hints too, so they must not assume a Go program.
	hints := map[string]string{
		"is not ordered": "run leasemq group update group --ordered",
		"is not fair":    "run leasemq group update group --fair",
		"no OrderKey":    "Message.OrderKey in Go, order_key in Python, or leasemq send --order-key",
	}
	for name, x := range map[string]struct {
		options       client.ConsumerOptions
		group, update *client.GroupOptions
		message       client.Message
		inOrder       bool
		warning       string
	}{
		"Ordered": {options: client.ConsumerOptions{Ordered: true}, message: orderKey, inOrder: true},
		"Ordered with a profile": {
			options: client.ConsumerOptions{Ordered: true, Profile: "jobs"}, message: orderKey, inOrder: true,
		},
		"Ordered for an existing group": {
			options: client.ConsumerOptions{Ordered: true}, group: limited, message: orderKey, inOrder: true,
		},
		"Fair":                       {options: client.ConsumerOptions{Fair: true}, message: orderKey},
		"Fair for an existing group": {options: client.ConsumerOptions{Fair: true}, group: limited, message: orderKey},
		"Fair for an ordered group": {
			options: client.ConsumerOptions{Fair: true}, group: ordered, message: orderKey, inOrder: true, warning: "is not fair",
		},
		"order key in a fair group":       {group: &client.GroupOptions{Fair: true}, message: orderKey},
		"fair while the consumer runs":    {update: &client.GroupOptions{Fair: true}, message: orderKey},
		"order key in a plain group":      {message: orderKey, warning: "is not ordered"},
		"key in an ordered group":         {group: ordered, message: key, warning: "no OrderKey"},
		"key in a plain group":            {message: key},
		"order key for a limit":           {group: limited, message: orderKey},
		"ordered while the consumer runs": {update: ordered, message: orderKey, inOrder: true},
	} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				c, _ := h.process()
				defer c.Close()
				if x.group != nil {
					must(t, c.CreateGroupWith(t.Context(), "group", *x.group))
				}
				finished, log := runKeyed(t, c, x.options, x.message, func() {
					if x.update != nil {
						must(t, c.UpdateGroupWith(t.Context(), "group", *x.update))
					}
				})
				if len(finished) != 8 || slices.IsSorted(finished) != x.inOrder {
					t.Errorf("finished in the order %v", finished)
				}
				if strings.Count(log, "\n") != min(len(x.warning), 1) || !strings.Contains(log, x.warning) {
					t.Errorf("want the warning %q, got:\n%s", x.warning, log)
				}
				if hint := hints[x.warning]; !strings.Contains(log, hint) {
					t.Errorf("want the hint %q, got:\n%s", hint, log)
				}
				if strings.Contains(log, "ConsumerOptions") {
					t.Errorf("the hint names an option that only Go programs have:\n%s", log)
				}
			})
		})
	}
}

// A message of a group with the profile jobs is tried for 18 hours: as long as a service is down over night. One with
// the profile events is tried for 50 minutes.
func TestProfilesTryForAsLongAsTheGuideSays(t *testing.T) {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 1))
	for profile, want := range map[string]time.Duration{"jobs": 18 * time.Hour, "events": 50 * time.Minute} {
		mean, least := triedFor(t, profile, rnd)
		if off := mean - want; off.Abs() > want/20 || least < want*6/10 {
			t.Errorf("%s: %v on average, %v at least", profile, mean, least)
		}
	}
}

// triedFor is how long messages wait in all until their last attempt, if all fail.
func triedFor(t *testing.T, profile string, rnd *rand.Rand) (mean, least time.Duration) {
	t.Helper()
	p, err := protocol.ProfileNamed(profile)
	if err != nil {
		t.Fatal(err)
	}
	rules := p.Rules.WithDefaults()
	const messages = 1000
	var sum time.Duration
	for range messages {
		var all time.Duration
		for n := 1; n < int(rules.MaxFailures); n++ { // no wait follows the last one
			all += time.Duration(lease.FailureBackOffMs(&rules, n, rnd)) * time.Millisecond
		}
		if sum += all; least == 0 || all < least {
			least = all
		}
	}
	return sum / messages, least
}

// The group that a consumer makes has the rules of its profile; one that exists keeps its own.
func TestConsumerMakesItsGroupByProfile(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.send(c, "jobs", 1)
		run := func(profile string) protocol.GroupRules {
			t.Helper()
			done := make(chan struct{}, 10)
			r := start(c, client.ConsumerOptions{Create: true, Profile: profile}, func(context.Context, *client.Delivery) error {
				done <- struct{}{}
				return nil
			})
			<-done
			r.stop(t)
			g, err := plumbing.ShowGroup(t.Context(), c, "group")
			if err != nil {
				t.Fatal(err)
			}
			return g.Rules
		}
		p, err := protocol.ProfileNamed("jobs")
		if err != nil {
			t.Fatal(err)
		}
		if got, want := run("jobs"), p.Rules.WithDefaults(); got != want {
			t.Errorf("got %+v\nwant %+v", got, want)
		}
		if err := admin.DeleteGroup(t.Context(), c, "group"); err != nil {
			t.Fatal(err)
		}
		plain := run("")
		h.send(c, "jobs", 1)
		if got := run("jobs"); got != plain {
			t.Errorf("the group has other rules than before: %+v", got)
		}
	})
}

func TestAConsumerThatCannotFillTheRulesWarnsOnceAboutAGroupWithoutItsProfile(t *testing.T) {
	for name, x := range map[string]struct {
		group    client.GroupOptions
		profile  string
		warnings int
	}{
		"default rules":              {profile: "jobs", warnings: 1},
		"a rule outside the profile": {group: client.GroupOptions{Fair: true}, profile: "events", warnings: 1},
		"a tuned rule":               {group: client.GroupOptions{MaxTotal: 6 * time.Hour}, profile: "jobs"},
		"the same profile":           {group: client.GroupOptions{Profile: "jobs"}, profile: "jobs"},
		"another profile":            {group: client.GroupOptions{Profile: "events"}, profile: "jobs"},
		"a consumer without one":     {},
	} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				c, _ := h.process()
				defer c.Close()
				h.createJobs(c, x.group)
				if err := c.CreateTopicWith(t.Context(), "secrets", client.TopicOptions{Queues: 1}); err != nil {
					t.Fatal(err)
				}
				if _, err := c.Subscribe(t.Context(), "g", "secrets", client.SubscribeOptions{}); err != nil {
					t.Fatal(err)
				}
				h.addUser("root", rootPassword)
				h.addUser("shop", shopPassword, "consume topic:jobs", "consume group:*")
				worker := h.as("shop", shopPassword)
				defer worker.Close()
				for range 2 {
					o := client.ConsumerOptions{Create: true, Profile: x.profile}
					stop := h.runConsumer(worker, o, func(context.Context, *client.Delivery) error { return nil })
					time.Sleep(time.Second)
					stop()
				}
				if log := h.lines.String(); strings.Count(log, "leasemq group update g --profile "+x.profile) != x.warnings {
					t.Errorf("want %d warnings, got:\n%s", x.warnings, log)
				}
			})
		})
	}
}

func TestAConsumerCreatesItsGroupForJobsAndAppliesItsOrderOnce(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		run := func(ordered bool) protocol.GroupRules {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			o := client.ConsumerOptions{Create: true, Ordered: ordered, Logger: slog.New(slog.DiscardHandler)}
			err := c.Consumer("billing", "orders", o).Run(ctx, func(context.Context, *client.Delivery) error { return nil })
			rules, rulesErr := clienthook.Of(c).GroupRules(t.Context(), "billing")
			if err := errors.Join(err, rulesErr); err != nil {
				t.Fatal(err)
			}
			return rules
		}
		if r := run(false); r.MaxRenewals != protocol.UnlimitedRenewals || r.MaxFailures != 25 || r.Ordered {
			t.Errorf("the new group has %s", r.Flags())
		}
		if !run(true).Ordered {
			t.Error("the existing group has not become ordered")
		}
		if err := c.UpdateGroupWith(t.Context(), "billing", client.GroupOptions{Unordered: true}); err != nil {
			t.Fatal(err)
		}
		if run(true).Ordered {
			t.Error("a restart has undone the operator's change")
		}
	})
}
