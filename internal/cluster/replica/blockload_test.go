package replica

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
)

const (
	blocksName = "blocks" // of the topic and the group
	// One in failingOneOf members fails once, and one in dyingOneOf is rejected until the operator has seen it dead.
	failingOneOf, dyingOneOf = 5, 7
	// firstBlockBatch is large enough for each kind of member.
	firstBlockBatch = 16
)

// blockLoad is the part of a simulation that sends compressed blocks with keys. Some members are retried, and some are
// dead for a while. Each confirmed member must be done in the end, with its own body.
type blockLoad struct {
	c       *cluster
	client  *client.Client
	mu      sync.Mutex
	members []blockMember // by number
}

type blockMember struct{ confirmed, wasDead, handled, acked bool }

func memberMessage(number int) *client.Message {
	return &client.Message{
		Key: strconv.Itoa(number), OrderKey: fmt.Sprint("tenant-", number%4),
		Body: fmt.Appendf(nil, `{"order":%d,"state":"shipped","carrier":"parcel service"}`, number),
	}
}

// startBlockLoad returns when the leader has stored the first batch in blocks.
func (c *cluster) startBlockLoad() (finish func()) {
	l, t := &blockLoad{c: c, client: c.dial(c.connect)}, c.t
	working, stopWorking := context.WithCancel(t.Context())
	sending, stopSending := context.WithCancel(working)
	var sender, others sync.WaitGroup
	stop := func() { stopWorking(); sender.Wait(); others.Wait() }
	t.Cleanup(stop)
	must(t, l.client.CreateTopicWith(working, blocksName, client.TopicOptions{Queues: 2}))
	must(t, l.client.CreateGroupWith(working, blocksName, client.GroupOptions{
		BackOff: client.BackOffFixed, BackOffMin: time.Second, Heartbeat: time.Second, SessionTimeout: 6 * time.Second,
		MaxFailures: 200, MaxExpiries: 200, MaxSessionLosses: 200,
	}))
	c.subscribe(l.client, blocksName, blocksName)

	p, leader := l.client.Producer(client.ProducerOptions{}), c.awaitLeader()
	before := leader.metric("messages_stored_in_blocks")
	must(t, l.send(sending, p, firstBlockBatch))
	if stored := leader.metric("messages_stored_in_blocks") - before; stored < firstBlockBatch {
		t.Fatalf("%d messages were stored in blocks, want at least %d", stored, firstBlockBatch)
	}
	sender.Go(func() {
		for ; sending.Err() == nil; time.Sleep(c.rnd.upTo(2 * time.Second)) {
			_ = l.send(sending, p, 2+c.rnd.intN(firstBlockBatch))
		}
	})
	consumer := l.client.Consumer(blocksName, blocksName, client.ConsumerOptions{Workers: 16, OnSettled: l.settled})
	others.Go(func() { _ = consumer.Run(working, l.handle) })
	others.Go(func() {
		for ; working.Err() == nil; time.Sleep(c.rnd.upTo(10 * time.Second)) {
			l.retryDead(working)
		}
	})
	return func() {
		defer stop()
		if t.Failed() {
			return
		}
		c.heal()
		stopSending()
		sender.Wait()
		c.eventually("all members of blocks are handled", 5*time.Minute, l.areAllHandled)
	}
}

func (l *blockLoad) send(ctx context.Context, p *client.Producer, count int) error {
	l.mu.Lock()
	first := len(l.members)
	l.members = append(l.members, make([]blockMember, count)...)
	l.mu.Unlock()
	batch := make([]*client.Message, count)
	for i := range batch {
		batch[i] = memberMessage(first + i)
	}
	results, err := p.SendBatch(ctx, blocksName, batch)
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, r := range results {
		l.members[first+i].confirmed = r.Err == nil
	}
	return err
}

// check returns the number of a message, whose other parts must belong to that number.
func (l *blockLoad) check(m *client.StoredMessage) int {
	number, _ := strconv.Atoi(m.Key())
	body, err := m.Body()
	if want := memberMessage(number); err != nil || string(body) != string(want.Body) || m.OrderKey() != want.OrderKey {
		l.c.t.Errorf("member %q has the order key %q and the body %q (%v)", m.Key(), m.OrderKey(), body, err)
	}
	return number
}

func (l *blockLoad) handle(ctx context.Context, d *client.Delivery) error {
	number := l.check(&d.StoredMessage)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch m := &l.members[number]; {
	case m.acked && ctx.Err() == nil:
		l.c.t.Errorf("member %d came back after its ack", number)
	case number%dyingOneOf == 0 && !m.wasDead:
		return client.ErrReject("it is rejected")
	case number%failingOneOf == 0 && d.Failures == 0:
		return errors.New("the attempt fails")
	default:
		m.handled = true
	}
	return nil
}

func (l *blockLoad) settled(d *client.Delivery, err error) {
	if outcome, _ := d.Outcome(); err == nil && outcome == client.OutcomeAcked {
		number, _ := strconv.Atoi(d.Key())
		l.mu.Lock()
		defer l.mu.Unlock()
		l.members[number].acked = true
	}
}

// retryDead checks and retries the dead members. Any of its requests may fail.
func (l *blockLoad) retryDead(ctx context.Context) {
	for dead, err := range l.client.DeadLetters(ctx, blocksName, client.DeadQuery{Messages: true}) {
		if err != nil {
			return
		}
		if dead.Message.Err() != nil {
			continue // a read may fail, and the job is rejected again after its retry
		}
		number := l.check(dead.Message)
		l.mu.Lock()
		l.members[number].wasDead = true
		l.mu.Unlock()
	}
	_, _ = l.client.RetryDead(ctx, blocksName, client.DeadQuery{}, client.DeadOptions{})
}

// areAllHandled also implies that the members which must fail or die have done so.
func (l *blockLoad) areAllHandled() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, m := range l.members {
		if m.confirmed && !m.handled {
			return false
		}
	}
	return true
}
