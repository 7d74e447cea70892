package replica

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// The groups of a load all read its topic.
const topic = "jobs"

var groups = map[string]client.GroupOptions{"plain": {}, "ordered": {Ordered: true}}

// ledger is what the clients of a cluster were told. It fails the test when they are told something that contradicts it.
type ledger struct {
	t    *testing.T
	mu   sync.Mutex
	sent map[string]*sentMessage // by name
}

type sentMessage struct {
	notBefore time.Time
	confirmed bool
	id        client.MessageID // zero until a client has seen it
	jobs      map[string]*job  // by group
}

type job struct {
	token   uint64          // of the newest delivery
	running context.Context // of its handler, until that returns
	handled bool            // a handler has succeeded
	acked   uint64          // the token of the ack that was answered OK
}

func (l *ledger) send(name string, delay time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	m := &sentMessage{notBefore: time.Now().Add(delay), jobs: map[string]*job{}}
	for group := range groups {
		m.jobs[group] = &job{}
	}
	l.sent[name] = m
}

func (l *ledger) confirm(name string, id client.MessageID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sent[name].confirmed = true
	l.sawID(name, id)
}

func (l *ledger) sawID(name string, id client.MessageID) {
	m := l.sent[name]
	if m.id != (client.MessageID{}) && m.id != id {
		l.t.Errorf("message %s was stored twice, as %v and as %v", name, m.id, id)
	}
	m.id = id
}

func (l *ledger) begin(ctx context.Context, d *client.Delivery) {
	l.mu.Lock()
	defer l.mu.Unlock()
	name := d.Key()
	l.sawID(name, d.ID)
	m := l.sent[name]
	j, now := m.jobs[d.Group()], time.Now().Format(time.TimeOnly+".000")
	switch {
	case time.Now().Before(m.notBefore):
		l.t.Errorf("%s: message %s came %v early", now, name, time.Until(m.notBefore))
	case ctx.Err() != nil: // the client knows that it has lost this lease
		return
	case j.acked != 0:
		l.t.Errorf("%s: message %s came back to group %s after its ack", now, name, d.Group())
	case d.Token <= j.token:
		l.t.Errorf("%s: message %s came to group %s with token %x after token %x", now, name, d.Group(), d.Token, j.token)
	case j.running != nil && j.running.Err() == nil:
		l.t.Errorf("%s: message %s has two holders in group %s", now, name, d.Group())
	}
	j.token, j.running = d.Token, ctx
}

func (l *ledger) end(d *client.Delivery, succeeded bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	j := l.sent[d.Key()].jobs[d.Group()]
	if j.token == d.Token {
		j.running = nil
	}
	j.handled = j.handled || succeeded
}

func (l *ledger) ack(d *client.Delivery) {
	l.mu.Lock()
	defer l.mu.Unlock()
	j := l.sent[d.Key()].jobs[d.Group()]
	if j.acked != 0 || d.Token < j.token {
		l.t.Errorf("group %s acked message %s with token %x, after a delivery with %x and an ack with %x",
			d.Group(), d.Key(), d.Token, j.token, j.acked)
	}
	j.acked = d.Token
}

// missing returns the confirmed messages that a group has not handled.
func (l *ledger) missing() (names []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for name, m := range l.sent {
		for group, j := range m.jobs {
			if m.confirmed && !j.handled {
				names = append(names, fmt.Sprintf("%s/%s (%v, due at %s, last token %x, ack %x)",
					group, name, m.id, m.notBefore.Format(time.TimeOnly+".000"), j.token, j.acked))
			}
		}
	}
	return names
}

// load is producers and workers, each with its own client, that report to a ledger.
type load struct {
	*ledger
	c           *cluster
	admin       *client.Client
	stopSending context.CancelFunc
	sending     sync.WaitGroup
	stopWorking context.CancelFunc
	working     sync.WaitGroup
}

func (c *cluster) startLoad() *load {
	l := &load{ledger: &ledger{t: c.t, sent: map[string]*sentMessage{}}, c: c, admin: c.dial(c.connect)}
	ctx := c.t.Context()
	must(c.t, l.admin.CreateTopicWith(ctx, topic, client.TopicOptions{Queues: 2}))
	working, stopWorking := context.WithCancel(ctx)
	sending, stopSending := context.WithCancel(ctx)
	l.stopWorking, l.stopSending = stopWorking, stopSending
	defer c.t.Cleanup(l.stop) // before the clients are closed
	for group, o := range groups {
		o.BackOff, o.MaxFailures, o.MaxExpiries, o.MaxSessionLosses = client.BackOffNone, 200, 200, 200
		o.Heartbeat, o.SessionTimeout = time.Second, 6*time.Second
		must(c.t, l.admin.CreateGroupWith(ctx, group, o))
		c.subscribe(l.admin, group, topic)
		for range 2 {
			cl := c.dial(c.connect)
			l.working.Go(func() { l.work(working, cl, group) })
		}
	}
	for i := range 2 {
		p := c.dial(c.connect).Producer(client.ProducerOptions{Compression: client.CompressNone})
		l.sending.Go(func() { l.produce(sending, p, fmt.Sprint("p", i)) })
	}
	l.startRetryLoad(sending, working)
	l.sending.Go(func() { l.administer(sending) })
	return l
}

// subscribe binds a group to a topic while other loads run. The nodes have the smallest buffer that the log accepts, so
// a few pops can reserve all of it, and the leader then asks the client to try again.
func (c *cluster) subscribe(cl *client.Client, group, topic string) {
	c.t.Helper()
	c.eventually("the log's buffer has room for a subscription", time.Minute, func() bool {
		_, err := cl.Subscribe(c.t.Context(), group, topic, client.SubscribeOptions{})
		if refusal, ok := errors.AsType[*client.StatusError](err); ok && refusal.Status == client.StatusLimitExceeded {
			return false
		}
		must(c.t, err)
		return true
	})
}

func (l *load) stop() {
	l.stopSending()
	l.stopWorking()
	l.sending.Wait()
	l.working.Wait()
}

func (l *load) produce(ctx context.Context, p *client.Producer, prefix string) {
	rnd := l.c.rnd
	for n := 0; ctx.Err() == nil; time.Sleep(rnd.upTo(200 * time.Millisecond)) {
		batch := make([]*client.Message, 1+rnd.intN(3))
		for i := range batch {
			n++
			m := &client.Message{Key: fmt.Sprint(prefix, "-", n), OrderKey: fmt.Sprint(rnd.intN(30))}
			m.Body = []byte(strings.Repeat("x", 1<<rnd.intN(14)))
			if rnd.intN(4) == 0 {
				m.Delay = rnd.upTo(5 * time.Second).Truncate(time.Millisecond)
			}
			l.send(m.Key, m.Delay)
			batch[i] = m
		}
		results, err := p.SendBatch(ctx, topic, batch)
		if err != nil && ctx.Err() == nil {
			l.t.Errorf("a producer that retries has failed: %v", err)
		}
		for i := 0; i < len(batch) && err == nil; i++ {
			l.confirm(batch[i].Key, results[i].ID)
		}
	}
}

func (l *load) work(ctx context.Context, cl *client.Client, group string) {
	rnd := l.c.rnd
	err := cl.Consumer(group, topic, client.ConsumerOptions{
		Workers: 8, Invisible: 8 * time.Second, OnOutage: client.StopInOutage, CloseGrace: 4 * time.Second,
		OnSettled: func(d *client.Delivery, err error) {
			if outcome, _ := d.Outcome(); err == nil && outcome == client.OutcomeAcked {
				l.ack(d)
			}
		},
	}).Run(ctx, func(ctx context.Context, d *client.Delivery) (err error) {
		l.begin(ctx, d)
		defer func() { l.end(d, err == nil) }()
		length := rnd.upTo(20 * time.Millisecond)
		switch rnd.intN(40) {
		case 0:
			length = rnd.upTo(10 * time.Second)
		case 1:
			return errors.New("the attempt fails")
		case 2:
			_ = d.SaveCheckpoint(ctx, []byte("half"))
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(length):
			return nil
		}
	})
	if ctx.Err() == nil {
		l.t.Errorf("a worker of group %s has ended: %v", group, err)
	}
}

// administer fills, grows, purges and deletes other topics, so that followers have to keep their indexes in step. Any
// of its requests may fail.
func (l *load) administer(ctx context.Context) {
	rnd, p := l.c.rnd, l.admin.Producer(client.ProducerOptions{Create: true})
	for ; ctx.Err() == nil; time.Sleep(rnd.upTo(time.Second)) {
		switch name := fmt.Sprint("other", rnd.intN(2)); rnd.intN(8) {
		case 0:
			_ = admin.DeleteTopic(ctx, l.admin, name)
		case 1:
			_ = admin.PurgeTopic(ctx, l.admin, name)
		case 2:
			_ = l.admin.UpdateTopicWith(ctx, name, client.TopicOptions{Queues: 1 + rnd.intN(12)})
		default:
			_, _ = p.SendBatch(ctx, name, []*client.Message{{Body: []byte("now")}, {Delay: rnd.upTo(time.Hour)}})
		}
	}
}

// finish heals the cluster, waits until all jobs are done, and compares the nodes.
func (l *load) finish() {
	l.t.Helper()
	if l.t.Failed() {
		return
	}
	l.c.heal()
	l.stopSending()
	l.sending.Wait()
	var open uint64
	ctx, cancel := context.WithTimeout(l.t.Context(), 6*time.Minute)
	defer cancel()
	for began := time.Now(); time.Since(began) < 5*time.Minute; time.Sleep(time.Second) {
		rows, err := l.admin.Backlog(ctx, client.BacklogFilter{Topic: topic})
		must(l.t, err)
		open = 0
		for _, row := range rows {
			open += row.Open + row.Delayed
		}
		if open == 0 {
			break
		}
	}
	if missing := l.missing(); len(missing) > 0 || open > 0 {
		l.t.Errorf("%d jobs stay open, and these confirmed ones were never handled: %v", open, missing)
	}
	l.stop()
	l.c.wantEqualNodes()
}
