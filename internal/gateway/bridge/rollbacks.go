package bridge

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// A checker that finds no row answers with a rollback, although the local transaction may still be running. Such a
// rollback is therefore deferred, so that the sender can still commit. The gateway marks the message by rescheduling it
// with markedDelay. Every gateway sees that mark, also after a restart: it asks no producer again, and recalls the
// message at rollbackAge.

const (
	rollbackAge = 15 * time.Minute
	markedDelay = TransactionDelay - 12*time.Hour
	// markTolerance allows for the time between the send and the mark. It must exceed rollbackAge.
	markTolerance = time.Hour

	// Each rollback round covers the topics in which this gateway has seen transactions, and one in fullRoundEvery all
	// topics.
	roundInterval  = time.Minute
	fullRoundEvery = 10

	maxRetriedCommits = 4096
	commitRetryPause  = 5 * time.Second
)

func hasRollbackMark(bornAt, due time.Time) bool {
	return (due.Sub(bornAt) - markedDelay).Abs() < markTolerance
}

// deferRollback marks the message of an open transaction, or recalls it if it is too old for the mark. It does nothing if
// the transaction is marked or has ended.
func (c *Connection) deferRollback(ctx context.Context, topic string, id client.DelayedID) error {
	marked, err := c.Reschedule(ctx, topic, id, markedDelay, time.Time{})
	if err == nil {
		err = c.recallUnlessMarked(ctx, topic, marked.ID)
	}
	if errors.Is(err, client.ErrNotPending) {
		return nil
	}
	return err
}

func (c *Connection) recallUnlessMarked(ctx context.Context, topic string, id client.DelayedID) error {
	m, err := c.FindJob(ctx, client.JobRef{Delayed: id})
	if err != nil || m.State != client.MessageDelayed || hasRollbackMark(m.BornAt, m.Due) {
		return err
	}
	return c.producer.Recall(ctx, topic, id)
}

// retryCommit repeats a sender's failed commit in the background. A classic sender does not learn of the failure, and
// no check makes up for it if the message is marked.
func (u *Upstream) retryCommit(topic string, id Delayed) {
	giveUp := func(err error) {
		u.b.Log.Error("cannot commit a transaction; its message is lost if a check has rolled it back",
			"topic", topic, "transaction", id, "error", err)
	}
	if u.b.Serving.Err() != nil || !u.b.commits.TryAcquire(1) {
		giveUp(errors.New("the gateway is shutting down, or retries too many commits"))
		return
	}
	u.b.Background.Go(func() {
		defer u.b.commits.Release(1)
		ctx, cancel := context.WithTimeout(u.b.Serving, rollbackAge)
		defer cancel()
		for {
			select {
			case <-time.After(commitRetryPause):
			case <-ctx.Done():
			}
			err := u.decide(ctx, topic, id, true, false)
			if err == nil {
				return
			}
			if !isTemporary(err) || ctx.Err() != nil {
				giveUp(err)
				return
			}
		}
	})
}

// runRollbackRounds completes the deferred rollbacks until Shutdown begins. It needs no connected producer.
func (b *Bridge) runRollbackRounds() {
	round := 0
	b.Every(roundInterval, func() {
		b.mu.Lock()
		upstreams := slices.Collect(maps.Values(b.upstreams))
		b.mu.Unlock()
		for _, u := range upstreams {
			for _, topic := range u.TransactionTopics(round%fullRoundEvery == 0) {
				u.searchTransactions(topic, func(ctx context.Context, store *Connection) error {
					return u.completeRollbacks(ctx, store, topic)
				})
			}
		}
		round++
	})
}

func (u *Upstream) completeRollbacks(ctx context.Context, conn *Connection, topic string) error {
	query := admin.DelayedQuery{From: time.Now().Add(markedDelay - checkWindow - markTolerance)}
	for pending, err := range admin.ListDelayed(ctx, conn.Client, topic, query) {
		if err != nil {
			return err
		}
		if pending.Calendar || !hasRollbackMark(pending.BornAt, pending.Due) {
			continue
		}
		if time.Since(pending.BornAt) < rollbackAge {
			u.WatchTransactions(topic)
			continue
		}
		m, err := conn.readTransaction(ctx, topic, pending.ID)
		if m != nil {
			err = conn.producer.Recall(ctx, topic, pending.ID)
		}
		if err != nil && !errors.Is(err, client.ErrNotPending) {
			return err
		}
	}
	return nil
}
