package bridge

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/protocol"
)

// The message of an open transaction is a message that is delayed by TransactionDelay. A commit reschedules it to now,
// and a rollback recalls it. To find open transactions, a gateway lists the delayed messages of the topics whose
// producers are connected to it. If the delay runs out, the broker makes the message a dead letter (see
// codec.IsUncommitted).

const (
	// TransactionDelay is the delay of the message of an open transaction.
	TransactionDelay = client.MaxDelay
	// checkWindow is for how long producers are asked about an open transaction.
	checkWindow = 30 * 24 * time.Hour
)

// RequireChecks refuses a transaction of a user who may not list delayed messages. If its producer died, the
// transaction would stay open and no producer would be asked to resolve it.
func (u *Upstream) RequireChecks(ctx context.Context, conn *Connection, topic string) error {
	if _, ok := u.checkable.Load(topic); ok {
		return nil
	}
	_, err := admin.CountDelayed(ctx, conn.Client, topic)
	switch {
	case err == nil:
		u.checkable.Store(topic, true)
	case errors.Is(err, client.ErrNotAllowed):
		return Refuse(Forbidden, "transactions need the right to look at the topic: %v", err)
	}
	return nil // the send reports any other problem
}

// ParseTransaction returns the delayed message that the id of a transaction names.
func ParseTransaction(text string) (Delayed, error) {
	id, ok := ParseDelayed(text)
	if !ok || id.ID.Handle == 0 {
		return id, Refuse(BadTransaction, "the transaction id was not issued by a leasemq gateway")
	}
	return id, nil
}

// WatchTransactions adds a topic to the result of TransactionTopics.
func (u *Upstream) WatchTransactions(topic string) { u.watched.LoadOrStore(topic, true) }

// TransactionTopics returns the topics in which the gateway has seen transactions, or all topics of the user.
func (u *Upstream) TransactionTopics(all bool) (names []string) {
	for name := range u.watched.Range {
		names = append(names, name.(string))
	}
	if !all {
		return names
	}
	ctx, cancel := context.WithTimeout(u.b.Serving, CallTimeout)
	defer cancel()
	conn, err := u.Connect(ctx)
	if err != nil {
		return names
	}
	for _, store := range conn.stores() {
		topics, _ := store.ListTopics(ctx) // the caller tries again later
		for _, topic := range topics {
			if !strings.HasPrefix(topic.Name, protocol.DeadLetterPrefix) {
				names = append(names, topic.Name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// EndTransaction commits a transaction or rolls it back. The first decision stands, except that a commit overrides a
// rollback that answers a check (see rollbacks.go).
func (u *Upstream) EndTransaction(ctx context.Context, topic string, id Delayed, commit, fromCheck bool) error {
	err := u.decide(ctx, topic, id, commit, fromCheck)
	if commit && !fromCheck && isTemporary(err) {
		u.retryCommit(topic, id)
	}
	return err
}

func (u *Upstream) decide(ctx context.Context, topic string, id Delayed, commit, fromCheck bool) error {
	conn, err := u.ConnectTo(ctx, id)
	if err != nil {
		return err
	}
	if fromCheck && !commit {
		u.WatchTransactions(topic)
		return conn.deferRollback(ctx, topic, id.ID)
	}
	err = conn.Resolve(ctx, topic, id.ID, commit)
	if errors.Is(err, ErrReleased) || errors.Is(err, errRecalled) || errors.Is(err, client.ErrHandleNotFound) {
		return Refuse(BadTransaction, "cannot end the transaction: %v", err)
	}
	return err
}

var (
	// ErrReleased means that it is too late to recall a message.
	ErrReleased = errors.New("the message has already been released to consumers")
	errRecalled = errors.New("the message has already been recalled or rolled back")
)

// Resolve makes a delayed message ready now, or recalls it. Repeating a call succeeds. If the opposite has happened to
// the message, the error is ErrReleased or errRecalled.
func (c *Connection) Resolve(ctx context.Context, topic string, id client.DelayedID, release bool) error {
	var err error
	for range 3 {
		if release {
			_, err = c.Reschedule(ctx, topic, id, 0, time.Time{})
		} else {
			err = c.producer.Recall(ctx, topic, id)
		}
		if !errors.Is(err, client.ErrOutcomeUnknown) {
			break
		}
	}
	released := errors.Is(err, client.ErrAlreadyDelivered)
	if errors.Is(err, client.ErrNotPending) { // recalled or rescheduled before
		m, err := c.FindJob(ctx, client.JobRef{Delayed: id})
		if errors.Is(err, client.ErrMessageNotFound) {
			return client.ErrHandleNotFound
		} else if err != nil {
			return err
		}
		if m.State == client.MessageDelayed && m.Delayed != id && hasRollbackMark(m.BornAt, m.Due) {
			return c.Resolve(ctx, topic, m.Delayed, release)
		}
		released = m.State != client.MessageTakenBack
	} else if !released {
		return err
	}
	switch {
	case released == release:
		return nil
	case released:
		return ErrReleased
	}
	return errRecalled
}

// Producer is a connected client that can be asked about open transactions.
type Producer interface {
	// Knows reports whether the producer may decide on the transaction of m, and whether it has sent m itself.
	Knows(m *Message) (knows, sent bool)
	// Ask sends the question with this number, which counts from 1. It returns false if the client does not read.
	Ask(ctx context.Context, m *Message, id Delayed, number int) bool
}

// CheckTransactions asks the producers that list returns about their open transactions, until Shutdown begins.
func (b *Bridge) CheckTransactions(list func() map[UserTopic][]Producer) {
	k := &transactionChecker{b: b}
	b.Every(b.Options.TransactionCheck/2, func() { k.checkAll(list()) })
}

// UserTopic is a topic as one user sees it.
type UserTopic struct {
	Upstream *Upstream
	Name     string
}

// transactionChecker asks producers about open transactions. It belongs to one goroutine.
type transactionChecker struct {
	b *Bridge
	// next has the state of each open transaction. Each round keeps only those that it has seen.
	next, previous map[checkKey]checkState
}

type checkState struct {
	due   time.Time // of the next check
	asked int
}

type checkKey struct {
	upstream *Upstream
	id       client.DelayedID
}

func (k *transactionChecker) checkAll(byTopic map[UserTopic][]Producer) {
	k.previous, k.next = k.next, map[checkKey]checkState{}
	for topic, producers := range byTopic {
		topic.Upstream.searchTransactions(topic.Name, func(ctx context.Context, store *Connection) error {
			return k.checkTopic(ctx, store, topic, producers)
		})
	}
}

// searchTransactions calls search for each broker that can have transactions of a topic, and handles the errors.
func (u *Upstream) searchTransactions(topic string, search func(context.Context, *Connection) error) {
	ctx, cancel := context.WithTimeout(u.b.Serving, CallTimeout)
	defer cancel()
	conn, err := u.Connect(ctx)
	if err != nil {
		u.noteCheckResult(topic, err)
		return
	}
	numLacking := 0
	for _, store := range conn.stores() {
		ctx, cancel := context.WithTimeout(u.b.Serving, CallTimeout)
		err := search(ctx, store)
		cancel()
		if errors.Is(err, client.ErrTopicNotFound) {
			numLacking++
		} else {
			u.noteCheckResult(topic, err)
		}
	}
	if numLacking == max(len(conn.shards), 1) {
		u.watched.Delete(topic)
	}
}

// noteCheckResult handles the result of a search for the transactions of a topic.
func (u *Upstream) noteCheckResult(topic string, err error) {
	switch {
	case err == nil, u.b.Serving.Err() != nil:
	case errors.Is(err, client.ErrNotAllowed): // usually a user who sends no transactions
		u.checkable.Delete(topic)
	default:
		u.b.Log.Warn("cannot check for open transactions", "topic", topic, "user", u.user, "error", err)
	}
}

func (k *transactionChecker) checkTopic(ctx context.Context, conn *Connection, topic UserTopic, producers []Producer) error {
	interval := k.b.Options.TransactionCheck
	if len(producers) == 0 {
		return nil
	}
	query := admin.DelayedQuery{From: time.Now().Add(TransactionDelay - checkWindow)}
	for pending, err := range admin.ListDelayed(ctx, conn.Client, topic.Name, query) {
		if err != nil || len(producers) == 0 {
			return err
		}
		if pending.Calendar { // a transaction has no calendar time
			continue
		}
		topic.Upstream.WatchTransactions(topic.Name)
		key, age := checkKey{topic.Upstream, pending.ID}, time.Since(pending.BornAt)
		if hasRollbackMark(pending.BornAt, pending.Due) || age < interval {
			continue
		}
		state := k.previous[key]
		if !time.Now().Before(state.due) {
			if producers, err = k.ask(ctx, conn, topic.Name, pending.ID, producers, &state); err != nil {
				return err
			}
			state.due = time.Now().Add(max(interval, age/10))
		}
		k.next[key] = state
	}
	return nil
}

// ask sends one check to a producer: the first check goes to the sender if it is connected, and later ones to any. It
// returns the producers without one that does not read.
func (k *transactionChecker) ask(ctx context.Context, conn *Connection, topic string, id client.DelayedID,
	producers []Producer, state *checkState) ([]Producer, error) {
	m, err := conn.readTransaction(ctx, topic, id)
	if m == nil {
		return producers, err
	}
	chosen := -1
	for _, i := range rand.Perm(len(producers)) {
		if knows, sent := producers[i].Knows(m); knows && (chosen < 0 || sent && state.asked == 0) {
			chosen = i
		}
	}
	if chosen < 0 {
		return producers, nil
	}
	if !producers[chosen].Ask(ctx, m, Delayed{id, conn.shard}, state.asked+1) {
		return slices.Delete(slices.Clone(producers), chosen, chosen+1), nil
	}
	state.asked++
	k.b.Metrics.transactionChecks.Inc()
	return producers, nil
}

// readTransaction returns a delayed message, or nil if it is not the readable message of a pending transaction.
func (c *Connection) readTransaction(ctx context.Context, topic string, id client.DelayedID) (*Message, error) {
	stored, err := c.PeekDelayed(ctx, topic, id)
	if errors.Is(err, client.ErrNotPending) || BrokerStatus(err) == protocol.Unreadable {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	m, err := FromBroker(stored)
	if err != nil || !m.Transactional {
		return nil, nil
	}
	return m, nil
}
