package gateway

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/protocol"
)

// The message of an open transaction is a message that is delayed by transactionDelay. A commit reschedules it to now,
// and a rollback recalls it. To find open transactions, a gateway lists the delayed messages of the topics whose
// producers are connected to it.

const (
	transactionDelay = client.MaxDelay
	// checkWindow is for how long producers are asked about an open transaction.
	checkWindow = 30 * 24 * time.Hour
	// maxProducerTopics limits the topics that the gateway remembers for one producer.
	maxProducerTopics = 1024
)

// requireChecks refuses a transaction of a user who may not list delayed messages. If its producer died, the
// transaction would stay open and no producer would be asked to resolve it.
func (u *upstream) requireChecks(ctx context.Context, conn *connection, topic string) error {
	if _, ok := u.checkable.Load(topic); ok {
		return nil
	}
	_, _, err := conn.ListDelayed(ctx, topic, time.Now().Add(transactionDelay), 1)
	switch {
	case err == nil:
		u.checkable.Store(topic, true)
	case errors.Is(err, client.ErrNotAllowed):
		return refuse(wire.Code_FORBIDDEN, "transactions need the right to look at the topic: %v", err)
	}
	return nil // the send reports any other problem
}

func (g *Gateway) endTransaction(ctx context.Context, c caller, r *wire.EndTransactionRequest) (reply, error) {
	topic, err := topicName(r.Topic)
	if err != nil {
		return nil, err
	}
	id, err := client.ParseDelayedID(r.Transaction)
	if err != nil {
		return nil, refuse(wire.Code_BAD_TRANSACTION, "the transaction id was not issued by a leasemq gateway")
	}
	commit := r.Decision == wire.EndTransactionRequest_COMMIT
	if !commit && r.Decision != wire.EndTransactionRequest_ROLL_BACK {
		return replyOK, nil // the producer does not know yet, and will be asked again
	}
	conn, err := c.connect(ctx)
	if err != nil {
		return nil, err
	}
	err = conn.resolve(ctx, topic, id, commit)
	if errors.Is(err, errReleased) || errors.Is(err, errRecalled) || errors.Is(err, client.ErrHandleNotFound) {
		return nil, refuse(wire.Code_BAD_TRANSACTION, "cannot end the transaction: %v", err)
	}
	return replyOK, err
}

type producerKey struct {
	upstream *upstream
	id       string
}

type producer struct {
	stream *telemetryStream
	topics map[string]bool
}

// producerTable has the producers with a telemetry stream to this gateway, and the topics that they use.
type producerTable struct {
	mu  sync.Mutex
	all map[producerKey]*producer
}

func (t *producerTable) add(s *telemetryStream, topics []*wire.Name) {
	t.mu.Lock()
	key := producerKey{s.upstream, s.id}
	if t.all[key] == nil {
		t.all[key] = &producer{topics: map[string]bool{}}
	}
	t.all[key].stream = s
	t.mu.Unlock()
	for _, topic := range topics {
		if name, err := topicName(topic); err == nil {
			t.addTopic(s.caller, name)
		}
	}
}

// addTopic notes a topic of the caller, if it is a producer. Its settings need not name all of its topics.
func (t *producerTable) addTopic(c caller, topic string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.all[producerKey{c.upstream, c.id}]; p != nil && len(p.topics) < maxProducerTopics {
		p.topics[topic] = true
	}
}

func (t *producerTable) remove(s *telemetryStream) {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := producerKey{s.upstream, s.id}
	if p := t.all[key]; p != nil && p.stream == s {
		delete(t.all, key)
	}
}

// userTopic is a topic as one user sees it.
type userTopic struct {
	upstream *upstream
	name     string
}

func (t *producerTable) byTopic() map[userTopic][]*telemetryStream {
	t.mu.Lock()
	defer t.mu.Unlock()
	streams := map[userTopic][]*telemetryStream{}
	for key, p := range t.all {
		for name := range p.topics {
			topic := userTopic{key.upstream, name}
			streams[topic] = append(streams[topic], p.stream)
		}
	}
	return streams
}

// transactionChecker asks producers about open transactions. It belongs to one goroutine.
type transactionChecker struct {
	g *Gateway
	// next is when each open transaction is due for its next check. Each round keeps only those that it has seen.
	next, previous map[checkKey]time.Time
}

type checkKey struct {
	upstream *upstream
	id       client.DelayedID
}

func newTransactionChecker(g *Gateway) *transactionChecker { return &transactionChecker{g: g} }

func (k *transactionChecker) checkAll() {
	k.previous, k.next = k.next, map[checkKey]time.Time{}
	for topic, streams := range k.g.producers.byTopic() {
		streams = slices.DeleteFunc(streams, func(s *telemetryStream) bool { return !s.stillAuthenticated() })
		ctx, cancel := context.WithTimeout(k.g.serving, callTimeout)
		err := k.checkTopic(ctx, topic, streams)
		cancel()
		switch {
		case err == nil, errors.Is(err, client.ErrTopicNotFound), k.g.serving.Err() != nil:
		case errors.Is(err, client.ErrNotAllowed): // usually a producer that sends no transactions
			topic.upstream.checkable.Delete(topic.name)
		default:
			k.g.log.Warn("cannot check for open transactions",
				"topic", topic.name, "user", topic.upstream.user, "error", err)
		}
	}
}

func (k *transactionChecker) checkTopic(ctx context.Context, topic userTopic, streams []*telemetryStream) error {
	conn, err := topic.upstream.connect(ctx)
	if err != nil {
		return err
	}
	interval := k.g.opts.TransactionCheck
	pages := conn.DelayedPages(topic.name, time.Now().Add(transactionDelay-checkWindow))
	for len(streams) > 0 {
		page, err := pages.Next(ctx, protocol.MaxListDelayed)
		if err != nil || len(page) == 0 {
			return err
		}
		for _, pending := range page {
			key, age := checkKey{topic.upstream, pending.ID}, time.Since(pending.BornAt)
			if pending.Calendar || age < interval || len(streams) == 0 { // the delays of clients are calendar times
				continue
			}
			due, asked := k.previous[key]
			if !time.Now().Before(due) {
				if streams, err = k.ask(ctx, conn, topic.name, pending.ID, streams, !asked); err != nil {
					return err
				}
				due = time.Now().Add(max(interval, age/10))
			}
			k.next[key] = due
		}
	}
	return nil
}

// ask sends one check to a producer: the first check goes to the sender if it is connected, and later ones to any. It
// returns the streams without one that does not read.
func (k *transactionChecker) ask(ctx context.Context, conn *connection, topic string, id client.DelayedID,
	streams []*telemetryStream, first bool) ([]*telemetryStream, error) {
	stored, err := conn.PeekDelayed(ctx, topic, id)
	if errors.Is(err, client.ErrNotPending) || brokerStatus(err) == protocol.Unreadable {
		return streams, nil
	} else if err != nil {
		return streams, err
	}
	sender, transactional := stored.Property(propertyTransaction)
	m, err := toClient(stored)
	if !transactional || err != nil {
		return streams, nil
	}
	i := slices.IndexFunc(streams, func(s *telemetryStream) bool { return s.id == sender })
	if i < 0 || !first {
		i = rand.IntN(len(streams))
	}
	check := &wire.Command_TransactionCheck{Message: m, Transaction: id.String()}
	command := &wire.Command{Status: statusOK, Command: &wire.Command_Check{Check: check}}
	if !streams[i].enqueue(ctx, command, time.Second) {
		return slices.Delete(streams, i, i+1), nil
	}
	k.g.metrics.transactionChecks.Inc()
	return streams, nil
}
