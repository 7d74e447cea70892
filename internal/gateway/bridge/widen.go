package bridge

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// With Options.WidenFilters, a consumer that asks for all tags of its group's filter and for further ones widens that
// filter. On a broker of 0.12, the wider filter would stop the consumers with the old tags, so the gateway waits until they
// are gone. They may use another gateway or none, so it asks the broker about them.

const (
	// widenPause is the time that old consumers get to reconnect, in case the gateway has just started.
	widenPause = 5 * time.Second
	// unreadAge is how long a ready message must have waited to show that no consumer reads its topic.
	unreadAge = 30 * time.Second
	// narrowingMemory is how long no consumer must have asked for removed tags until they count as new again.
	narrowingMemory = 10 * time.Minute

	classicInfoPrefix = "classic RocketMQ client of "
)

func (sub Subscription) refuseUntilWidened(tags []string) error {
	return Refuse(BadFilter, "the consumer asks for more tags than the group's filter has, which the gateway widens "+
		"once no consumer with the old tags remains; to widen it now, run: %s", sub.filterCommand(tags))
}

// ClassicClientInfo describes the session of a classic consumer, which reads only one topic.
func ClassicClientInfo(topic string) string { return classicInfoPrefix + topic }

// widerTags has the consumers that wait for a wider filter. It is guarded by Bridge.widening.
type widerTags struct {
	firstAt, lastAt time.Time
	consumers       map[string]bool

	movedAt time.Time // when the group was last seen to work, or to be held back
	settled uint64    // its finished jobs at that time
}

// noteFilter records that the filter of a subscription has exactly these sorted tags.
func (u *Upstream) noteFilter(sub Subscription, tags []string) {
	last, known := u.filters.Swap(sub, &matchedFilter{tags, time.Now()})
	if known && !slices.Equal(last.(*matchedFilter).tags, tags) {
		u.replaced.Store(sub, &matchedFilter{last.(*matchedFilter).tags, time.Now()})
	}
}

// wasNarrowedFrom reports whether the wider tags of a consumer are a filter that was in use here. The operator has then
// narrowed it, which the gateway must not undo while such consumers keep asking.
func (u *Upstream) wasNarrowedFrom(sub Subscription, tags []string) bool {
	if last, known := u.filters.Load(sub); known && slices.Equal(last.(*matchedFilter).tags, tags) {
		return true
	}
	entry, _ := u.replaced.Load(sub)
	previous, known := entry.(*matchedFilter)
	if !known || !slices.Equal(previous.tags, tags) || time.Since(previous.at) > narrowingMemory {
		return false
	}
	u.replaced.CompareAndSwap(sub, previous, &matchedFilter{tags, time.Now()})
	return true
}

// widenFilter sets the filter to the sorted tags of a consumer, or returns why the consumer is still refused.
func (u *Upstream) widenFilter(ctx context.Context, conn *Connection, sub Subscription, consumer string,
	tags []string) error {
	if err := u.b.widening.Acquire(ctx, 1); err != nil {
		return err
	}
	defer u.b.widening.Release(1)
	waiting := u.noteWiderTags(sub, consumer)
	if time.Since(waiting.firstAt) < widenPause {
		return sub.refuseUntilWidened(tags)
	}
	if inUse, err := conn.filterIsInUse(ctx, sub, waiting); err != nil {
		return err
	} else if inUse {
		return sub.refuseUntilWidened(tags)
	}
	old, all, err := clienthook.Of(conn.Client).MatchFilter(ctx, sub.Group, sub.Topic, tags...) // it may have changed meanwhile
	switch {
	case err != nil:
		return err
	case all == 0 || len(old) < all:
		return sub.RefuseOmittedTags(tags)
	}
	change, err := conn.SetFilter(ctx, sub.Group, sub.Topic, client.FilterOptions{Tags: tags})
	if errors.Is(err, client.ErrNotAllowed) {
		return Refuse(BadFilter, "the consumer asks for more tags than the group's filter has, and its user may not "+
			"manage the group; to widen the filter, run: %s", sub.filterCommand(tags))
	} else if err != nil {
		return err
	}
	u.noteFilter(sub, tags)
	u.widerTags.Delete(sub)
	if change.Changed {
		u.b.Log.Info("widened the filter of a group", "group", sub.Group, "topic", sub.Topic, "consumer", consumer,
			"tags", strings.Join(tags, " || "), "undo", sub.filterCommand(old))
	}
	return nil
}

func (u *Upstream) noteWiderTags(sub Subscription, consumer string) *widerTags {
	entry, _ := u.widerTags.LoadOrStore(sub, new(widerTags))
	waiting := entry.(*widerTags)
	if time.Since(waiting.lastAt) > refusedFor || len(waiting.consumers) > maxRefusals {
		*waiting = widerTags{firstAt: time.Now(), consumers: map[string]bool{}}
	}
	waiting.lastAt, waiting.consumers[consumer] = time.Now(), true
	return waiting
}

// filterIsInUse reports whether a consumer may be reading with the current filter. The waiting consumers are not.
func (c *Connection) filterIsInUse(ctx context.Context, sub Subscription, waiting *widerTags) (bool, error) {
	for s, err := range c.Sessions(ctx, sub.Group) {
		if err != nil {
			return false, err
		}
		topic, classic := strings.CutPrefix(s.ClientInfo, classicInfoPrefix)
		consumer := s.ConsumerID
		if slash := strings.LastIndexByte(consumer, '/'); classic && slash >= 0 { // a random suffix follows
			consumer = consumer[:slash]
		}
		if waiting.consumers[consumer] || classic && topic != sub.Topic {
			continue
		}
		// This session may also read only other topics, or be refused by another gateway.
		rows, err := c.Backlog(ctx, client.BacklogFilter{Group: sub.Group, Topic: sub.Topic})
		return len(rows) == 0 || !waiting.standsStill(&rows[0]), err
	}
	return false, nil
}

// standsStill records the group's progress, and reports whether it has left ready messages alone for unreadAge.
func (w *widerTags) standsStill(b *client.Backlog) bool {
	if w.movedAt.IsZero() || b.Leased > 0 || b.Settled != w.settled || b.Paused || b.AtRate {
		w.movedAt, w.settled = time.Now(), b.Settled
	}
	return min(time.Since(w.movedAt), b.Oldest) >= unreadAge
}
