package archives

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// Dial connects to a broker that has opened the archive, as its administrator. The client is closed when the test ends.
func (a Archive) Dial(t *testing.T, dialer func(context.Context, string) (net.Conn, error)) *client.Client {
	t.Helper()
	o := client.Options{Dialer: dialer, DialFor: time.Minute, Login: client.NoLogin, Logger: slog.New(slog.DiscardHandler)}
	if user, password := a.Login(); user != "" {
		o.Login = client.LoginAs(user, password)
	}
	c, err := client.Dial(t.Context(), "archive", o)
	must(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

// WantWhole fails unless a broker that has just opened the archive serves exactly what the archive's file in
// testdata/contents lists. It creates that file for a new archive. It must run in a testing/synctest bubble, and it acks
// all ready jobs.
func (a Archive) WantWhole(t *testing.T, c *client.Client) {
	t.Helper()
	// Short waits end during this time. In a cluster, so do all that an election of any length could affect.
	if a.isCluster() {
		time.Sleep(100 * time.Second)
	} else {
		time.Sleep(2500 * time.Millisecond)
	}
	if a.HasFeaturesOf16() {
		wantFormat16(t, c, "old-")
		wantFormat16(t, c, "new-")
	}
	got := describe(t, c)
	name, _, _ := strings.Cut(a.Name, ".")
	path := filepath.Join(a.testdata(t), "contents", name+".txt")
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		must(t, os.WriteFile(path, []byte(strings.Join(got, "\n")+"\n"), 0o644))
		t.Fatalf("created %s: check that it lists what the archive must hold", path)
	}
	must(t, err)
	want := strings.Split(strings.TrimSuffix(string(text), "\n"), "\n")
	if !slices.Equal(got, want) {
		t.Errorf("the broker differs from %s\nit lacks:\n%s\nit has instead:\n%s", path, without(want, got), without(got, want))
	}
}

// without returns the lines that remain when each of others has removed one that is equal.
func without(lines, others []string) string {
	lines = slices.Clone(lines)
	for _, line := range others {
		if i := slices.Index(lines, line); i >= 0 {
			lines = slices.Delete(lines, i, i+1)
		}
	}
	return strings.Join(lines, "\n")
}

// description collects one line for each thing that a broker stores.
type description struct {
	t     *testing.T
	ctx   context.Context
	c     *client.Client
	lines []string
}

func describe(t *testing.T, c *client.Client) []string {
	d := &description{t: t, ctx: t.Context(), c: c}
	users, err := admin.Users(d.ctx, c)
	must(t, err)
	for _, u := range users {
		d.add("user %s: rights %v, limits %v", u.Name, u.Rights, u.Limits)
	}
	schedules, err := c.Schedules(d.ctx, "")
	must(t, err)
	for _, s := range schedules {
		d.add("schedule %s: %q, every %v, %q to %s, paused %t, %d sent", s.Name, s.Cron, s.Every, s.Message.Body, s.Message.Topic, s.Paused, s.Sent)
	}
	topics, err := c.ListTopics(d.ctx)
	must(t, err)
	for _, topic := range topics {
		d.addMessages(topic)
		d.addDelayed(topic.Name)
	}
	groups, err := admin.ListGroups(d.ctx, c)
	must(t, err)
	for _, g := range groups {
		d.addGroup(g.Name)
	}
	backlogs, err := c.Backlog(d.ctx, client.BacklogFilter{})
	must(t, err)
	for _, b := range backlogs {
		if b.Group != "" {
			d.addSubscription(b)
		}
	}
	slices.Sort(d.lines)
	return d.lines
}

func (d *description) add(format string, args ...any) {
	d.lines = append(d.lines, fmt.Sprintf(format, args...))
}

// roughly hides the seconds that a start, an election or a restore takes.
func roughly(left time.Duration) time.Duration { return left.Round(15 * time.Minute) }

// body returns the beginning of a message's body.
func (d *description) body(m *client.StoredMessage) string {
	b, err := m.Body()
	must(d.t, err)
	return strings.TrimRight(string(b[:min(len(b), 30)]), " \x00")
}

// addMessages adds the bodies of a topic without repetitions, and a checksum of all that its messages consist of.
func (d *description) addMessages(topic client.TopicInfo) {
	var bodies []string
	sum := crc32.NewIEEE()
	for queue := range int(topic.Queues) {
		for offset, end := uint64(0), uint64(1); offset < end; {
			page, err := d.c.Peek(d.ctx, topic.Name, queue, offset, 100)
			must(d.t, err)
			offset, end = page.End, page.End
			for _, m := range page.Messages {
				body, _ := m.Body() // d.body checks the error
				fmt.Fprintln(sum, m.Queue, m.Offset, m.Tag(), m.Key(), m.OrderKey(), m.UniqueKey(), m.Properties())
				sum.Write(body)
				bodies, offset = append(bodies, d.body(m)), m.Offset+1
				// The copy of a dead job may be made after the start, which then decides its id.
				if !strings.HasPrefix(topic.Name, "%DLQ%") {
					fmt.Fprintln(sum, m.ID)
					d.addUniqueKey(topic.Name, m.UniqueKey())
				}
			}
		}
	}
	d.add("topic %s: %d queues, %d sent, %d stored: %q, checksum %08x",
		topic.Name, topic.Queues, topic.Sent, topic.Messages, slices.Compact(bodies), sum.Sum32())
}

func (d *description) addUniqueKey(topic, key string) {
	if key == "" {
		return
	}
	m, err := d.c.FindJob(d.ctx, client.JobRef{Topic: topic, UniqueKey: key})
	if errors.Is(err, client.ErrMessageNotFound) {
		return
	}
	must(d.t, err)
	d.add("topic %s: unique key %q of %s", topic, key, m.ID)
}

func (d *description) addDelayed(topic string) {
	for x, err := range admin.ListDelayed(d.ctx, d.c, topic, admin.DelayedQuery{}) {
		must(d.t, err)
		m, err := d.c.PeekDelayed(d.ctx, topic, x.ID)
		must(d.t, err)
		d.add("topic %s: delayed %q, due in %v", topic, d.body(m), roughly(time.Until(x.Due)))
		d.addUniqueKey(topic, m.UniqueKey())
	}
}

func (d *description) addGroup(name string) {
	r, err := clienthook.Of(d.c).GroupRules(d.ctx, name)
	must(d.t, err)
	d.add("group %s: lease %d ms, limits %d/%d/%d, per key %d, rate %d, ordered %t, fair %t, paused %t",
		name, r.InvisibleMs, r.MaxFailures, r.MaxExpiries, r.MaxSessionLosses, r.MaxPerKey, r.MaxRate, r.Ordered, r.Fair, r.PauseMs > 0)
	for x, err := range admin.Leases(d.ctx, d.c, name, admin.LeaseQuery{}) {
		must(d.t, err)
		d.add("group %s: leased %s/%d/%d to %s, attempt %d, token %d, for %v",
			name, x.Topic, x.Queue, x.Offset, x.ConsumerID, x.Attempt, x.Token, roughly(x.Left))
	}
	for x, err := range d.c.DeadLetters(d.ctx, name, client.DeadQuery{Messages: true}) {
		must(d.t, err)
		d.add("group %s: dead %q, %d attempts, %v, error %q", name, d.body(x.Message), x.Attempts, x.End, x.Error)
	}
	if r.Assigned {
		return
	}
	for x, err := range d.c.RetryingJobs(d.ctx, name, client.RetryQuery{Messages: true}) {
		must(d.t, err)
		d.add("group %s: retrying %q in %v, %d attempts, error %q", name, d.body(x.Message), roughly(x.NextIn), x.Attempts, x.Error)
	}
	for x, err := range d.c.SuspendedJobs(d.ctx, name, client.SuspendedQuery{}) {
		must(d.t, err)
		job, err := d.c.ListSteps(d.ctx, client.StepsOptions{Group: name, Topic: x.Topic, Queue: x.Queue, Offset: x.Offset, MaxValueBytes: 100})
		must(d.t, err)
		for _, s := range job.Steps {
			d.add("group %s: suspended %s/%d/%d, step %q: %s %s %q", name, x.Topic, x.Queue, x.Offset, s.Name, s.Kind, s.State, s.Value)
		}
	}
}

// addSubscription adds a group's counts in a topic, and the jobs that a new worker gets.
func (d *description) addSubscription(b client.Backlog) {
	d.add("group %s: in %s %d open, %d leased, %d dead, %d finished", b.Group, b.Topic, b.Open, b.Leased, b.Dead, b.Settled)
	if b.Assigned {
		offsets, err := admin.GroupOffsets(d.ctx, d.c, b.Group, b.Topic)
		must(d.t, err)
		for _, q := range offsets.Queues {
			d.add("group %s: committed %s/%d/%d, owner %d", b.Group, b.Topic, q.Queue, q.Committed, q.Owner)
		}
		return
	}
	s, err := d.c.Register(d.ctx, b.Group, client.RegisterOptions{ConsumerID: "describer"})
	must(d.t, err)
	for {
		batch, err := s.Pop(d.ctx, client.PopOptions{Topic: b.Topic, Max: 100})
		must(d.t, err)
		if len(batch.Deliveries) == 0 {
			break
		}
		for _, x := range batch.Deliveries {
			d.add("group %s: delivers %q, attempt %d after %d/%d/%d, checkpoint %q",
				b.Group, d.body(&x.StoredMessage), x.Attempt, x.Failures, x.Expiries, x.SessionLosses, x.Checkpoint)
		}
		results, err := s.Ack(d.ctx, batch.Deliveries...)
		must(d.t, err)
		for _, r := range results {
			must(d.t, r.Err)
		}
	}
	must(d.t, s.Close(d.ctx))
}
