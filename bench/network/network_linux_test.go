package network

import (
	"bytes"
	"context"
	"errors"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

const (
	heartbeat = 5 * time.Second
	timeout   = 30 * time.Second
	// shortCut is the length of an outage that leaves just enough time for one more heartbeat.
	shortCut = timeout - heartbeat - time.Second
	// patience limits waits that the network faults do not affect.
	patience = 20 * time.Second
)

// place is a broker with its host, and what the cases share.
type place struct {
	*host
	t      *testing.T
	broker *bench.Child
	admin  *client.Client
	log    *brokerLog
}

// brokerLog keeps what the broker writes.
type brokerLog struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *brokerLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

// with lists the lines that have all the words.
func (l *brokerLog) with(words ...string) (lines []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
next:
	for line := range strings.Lines(l.text.String()) {
		for _, word := range words {
			if !strings.Contains(line, word) {
				continue next
			}
		}
		lines = append(lines, line)
	}
	return lines
}

// A session survives an outage that is shorter than its timeout. After a longer one, other workers get its messages.
// The cases run concurrently, because they mostly wait.
func TestFaults(t *testing.T) {
	testsize.NeedLong(t, "it waits for session timeouts of 30 s")
	for _, tool := range []string{"ip", "nft", "vde_switch", "wirefilter"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("a program is missing: %v", err)
		}
	}
	if !asRoot(t) {
		return
	}
	p := newPlace(t)
	var working sync.WaitGroup
	for i, x := range []struct {
		name string
		test func(*worker)
	}{
		{"cut-short", func(w *worker) { w.outlasts(true, true) }},
		{"nothing-to-the-broker", func(w *worker) { w.outlasts(false, true) }},
		{"nothing-to-the-worker", (*worker).missesAnswers},
		{cutLong, (*worker).isReplaced},
		{"slow-with-loss", (*worker).worksOn},
	} {
		working.Go(func() {
			t.Run(x.name, func(t *testing.T) {
				if x.name == "slow-with-loss" {
					x.test(p.worker(t, p.slowLink(t, i+1, 300, 5), x.name))
				} else {
					x.test(p.worker(t, p.link(t, i+1), x.name))
				}
			})
		})
	}
	working.Wait()
	p.checkLog()
}

// cutLong is the case whose session ends.
const cutLong = "cut-long"

// build compiles the command with the given build tags.
func build(t *testing.T, tags string) string {
	program := filepath.Join(t.TempDir(), "leasemq")
	c := exec.CommandContext(t.Context(), "go", "build", "-tags", tags, "-o", program,
		"github.com/leasemq/leasemq/cmd/leasemq")
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return program
}

func newPlace(t *testing.T) *place {
	program := build(t, "")
	p := &place{host: newBrokerHost(t), t: t, log: new(brokerLog)}
	err := p.do(func() (err error) {
		p.broker, err = bench.StartChild(t.Context(), bench.ChildOptions{
			Program: program, Listen: brokerAddress + ":0", Dir: filepath.Join(t.TempDir(), "data"), Log: p.log,
			Args: []string{"--listen-anywhere", "--io", "staged", "--segment-size", "32MiB"},
		})
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.broker.Kill(); err != nil {
			t.Error(err)
		}
		if t.Failed() {
			t.Logf("the broker's log:\n%s", p.log.text.String())
		}
	})
	p.admin = p.client(t, p.host, "admin")
	return p
}

// client returns a client on the given host, which is closed when t ends.
func (p *place) client(t *testing.T, on *host, name string) *client.Client {
	t.Helper()
	c, err := client.Dial(t.Context(), p.broker.Addr, client.Options{Dialer: on.dial, ClientInfo: name})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// worker is a consumer behind a link that fails, with a topic and a group of its own.
type worker struct {
	t       *testing.T
	place   *place
	link    *link
	name    string // also of the topic and the group
	client  *client.Client
	session *client.Session
}

func (p *place) worker(t *testing.T, l *link, name string) *worker {
	t.Helper()
	w := &worker{t: t, place: p, link: l, name: name, client: p.client(t, l.host, name)}
	w.try(p.admin.CreateTopicWith(t.Context(), name, client.TopicOptions{Queues: 1}))
	w.try(p.admin.CreateGroupWith(t.Context(), name, client.GroupOptions{Heartbeat: heartbeat, SessionTimeout: timeout, Invisible: 10 * time.Minute}))
	w.session = w.register(w.client, name)
	return w
}

func (w *worker) try(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *worker) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(w.t.Context(), d)
	w.t.Cleanup(cancel)
	return ctx
}

func (w *worker) register(c *client.Client, consumer string) *client.Session {
	w.t.Helper()
	s, err := c.Register(w.within(patience), w.name, client.RegisterOptions{ConsumerID: consumer})
	w.try(err)
	return s
}

// send sends n messages.
func (w *worker) send(n int) {
	w.t.Helper()
	producer := w.place.admin.Producer(client.ProducerOptions{})
	for range n {
		_, err := producer.Send(w.t.Context(), &client.Message{Topic: w.name, Body: []byte("x")})
		w.try(err)
	}
}

// take waits for n messages and returns them.
func (w *worker) take(s *client.Session, n int, patience time.Duration) (taken []*client.Delivery) {
	w.t.Helper()
	ctx := w.within(patience)
	for len(taken) < n {
		batch, err := s.Pop(ctx, client.PopOptions{Topic: w.name, Max: n - len(taken), Await: patience})
		w.try(err)
		taken = append(taken, batch.Deliveries...)
	}
	return taken
}

// during cuts the link for the given time, and runs f meanwhile.
func (w *worker) during(cut time.Duration, toWorker, toBroker bool, f func()) {
	w.link.cut(w.t, toWorker, toBroker)
	over := time.After(cut)
	f()
	<-over
	w.link.heal(w.t)
}

// outlasts checks that a worker keeps its leases if it is cut off for less than its session timeout.
func (w *worker) outlasts(toWorker, toBroker bool) {
	w.send(3)
	held := w.take(w.session, 3, patience)
	w.during(shortCut, toWorker, toBroker, func() {})
	_, err := w.session.Ack(w.within(patience), held...)
	w.try(err)
	w.stillLives()
}

func (w *worker) stillLives() {
	w.t.Helper()
	if err := w.session.Err(); err != nil {
		w.t.Errorf("the session is lost: %v", err)
	}
}

// missesAnswers checks that a worker that pops while no response can reach it gets the message afterwards.
func (w *worker) missesAnswers() {
	w.send(1)
	type answer struct {
		batch *client.Batch
		err   error
	}
	answered := make(chan answer, 1)
	w.during(shortCut, true, false, func() {
		ctx := w.within(timeout + patience)
		go func() {
			batch, err := w.session.Pop(ctx, client.PopOptions{Topic: w.name, Max: 1, Await: timeout})
			answered <- answer{batch, err}
		}()
		await(w.t, "the message is leased", func() bool {
			groups, err := admin.ListGroups(w.t.Context(), w.place.admin)
			w.try(err)
			return slices.ContainsFunc(groups, func(g admin.GroupSummary) bool { return g.Name == w.name && g.Leased == 1 })
		})
	})
	a := <-answered
	w.try(a.err)
	if len(a.batch.Deliveries) != 1 || a.batch.Deliveries[0].Attempt != 1 {
		w.t.Fatalf("got %+v", a.batch.Deliveries)
	}
	_, err := w.session.Ack(w.within(patience), a.batch.Deliveries...)
	w.try(err)
	w.stillLives()
}

// isReplaced checks that a worker that is cut off for longer than its session timeout loses its messages to another
// worker, and that its acks are refused.
func (w *worker) isReplaced() {
	w.send(3)
	held := w.take(w.session, 3, patience)
	other := w.register(w.place.client(w.t, w.place.host, "other"), "other")
	began := time.Now()
	var taken []*client.Delivery
	w.during(timeout, true, true, func() {
		taken = w.take(other, 3, 2*timeout+patience)
		if took := time.Since(began); took < timeout-heartbeat {
			w.t.Errorf("the messages were with another worker after %v", took)
		}
	})
	_, err := w.session.Ack(w.within(patience), held...)
	if !errors.Is(err, client.ErrSessionNotFound) {
		w.t.Errorf("a late ack: %v", err)
	}
	_, err = other.Ack(w.within(patience), taken...)
	w.try(err)
}

// worksOn checks that a consumer handles every message exactly once.
func (w *worker) worksOn() {
	const messages = 60
	w.try(w.session.Close(w.within(patience)))
	ctx, stop := context.WithCancel(w.t.Context())
	defer stop()
	handled := make(chan client.MessageID, 2*messages)
	consumer := w.client.Consumer(w.name, w.name, client.ConsumerOptions{ConsumerID: w.name, Workers: 4, NoWill: true, OnSettled: func(d *client.Delivery, err error) {
		if err != nil {
			w.t.Errorf("message %v: %v", d.ID, err)
		}
		handled <- d.ID
	}})
	ended := make(chan error, 1)
	go func() {
		ended <- consumer.Run(ctx, func(context.Context, *client.Delivery) error { return nil })
	}()
	tick := time.NewTicker(timeout / messages)
	defer tick.Stop()
	for range messages {
		<-tick.C
		w.send(1)
	}
	seen := map[client.MessageID]bool{}
	for late := w.within(patience).Done(); len(seen) < messages; {
		select {
		case id := <-handled:
			if seen[id] {
				w.t.Errorf("message %v was handled twice", id)
			}
			seen[id] = true
		case err := <-ended:
			w.t.Fatalf("the consumer ended: %v", err)
		case <-late:
			w.t.Fatalf("%d of %d messages are handled", len(seen), messages)
		}
	}
	if n := consumer.Stats().Sessions; n != 1 {
		w.t.Errorf("%d sessions", n)
	}
	stop()
	// Run waits 2 s for the answer to UNREGISTER, which one lost packet can exceed on this link.
	if err := <-ended; !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "UNREGISTER") {
		w.try(err)
	}
}

// checkLog checks that the broker has logged the one session that timed out, and no other problem.
func (p *place) checkLog() {
	p.t.Helper()
	ends := p.log.with("a session has ended", "cause=silent")
	if len(ends) != 1 {
		p.t.Fatalf("sessions that have ended by silence, not 1: %s", ends)
	}
	for _, word := range []string{"group=" + cutLong, "consumer=" + cutLong, "leases=3"} {
		if !strings.Contains(ends[0], word) {
			p.t.Errorf("there is no %s in %s", word, ends[0])
		}
	}
	_, text, _ := strings.Cut(ends[0], "silent_ms=")
	ms, _, _ := strings.Cut(text, " ")
	if silent, err := time.ParseDuration(ms + "ms"); err != nil || silent < timeout {
		p.t.Errorf("it was silent for %v, %v", silent, err)
	}
	for _, level := range []string{"level=WARN", "level=ERROR"} {
		if lines := p.log.with(level); len(lines) > 0 {
			p.t.Errorf("the broker complains: %s", lines)
		}
	}
}
