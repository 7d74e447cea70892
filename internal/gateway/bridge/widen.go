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
// filter. The consumers with the old tags go on, because the broker keeps the other messages from them.

// narrowingMemory is how long no consumer must have asked for removed tags until they count as new again.
const narrowingMemory = 10 * time.Minute

// mayWiden reports whether the sorted tags of a consumer may replace the narrower filter of its group. In an assigned
// group, that would stop the consumers with the old tags.
func (u *Upstream) mayWiden(sub Subscription, tags []string) bool {
	rules := u.LastRules(sub.Group)
	return u.b.Options.WidenFilters && len(tags) > 0 && rules != nil && !rules.Assigned && !u.wasNarrowedFrom(sub, tags)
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

// widenFilter sets the filter to the sorted tags of a consumer, or returns why the consumer is refused.
func (u *Upstream) widenFilter(ctx context.Context, conn *Connection, sub Subscription, consumer string,
	tags []string) error {
	if err := u.b.widening.Acquire(ctx, 1); err != nil {
		return err
	}
	defer u.b.widening.Release(1)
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
	if change.Changed {
		u.b.Log.Info("widened the filter of a group", "group", sub.Group, "topic", sub.Topic, "consumer", consumer,
			"tags", strings.Join(tags, " || "), "undo", sub.filterCommand(old))
	}
	return nil
}
