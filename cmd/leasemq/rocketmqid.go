package main

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// The message ids of RocketMQ clients are not unique, so the gateway appends "#" and a digest to make a unique key. The
// broker indexes only whole keys, and a search by id has to read the topic.

func isRocketMQID(s string) bool {
	_, err := hex.DecodeString(s)
	return len(s) == 34 && err == nil
}

// findByUniqueKey returns the message with a unique key, or else the messages with that RocketMQ id.
func (a *app) findByUniqueKey(ctx context.Context, c *client.Client,
	topic, key string) ([]*client.MessageStatus, error) {
	m, err := callWithin(ctx, a.timeout, func(ctx context.Context) (*client.MessageStatus, error) {
		return c.FindMessageByKey(ctx, topic, key)
	})
	if errors.Is(err, client.ErrMessageNotFound) && isRocketMQID(key) {
		return a.findByRocketMQID(ctx, c, topic, key)
	}
	return []*client.MessageStatus{m}, err
}

// findByRocketMQID applies --timeout to each request, because the whole search can take much longer.
func (a *app) findByRocketMQID(ctx context.Context, c *client.Client,
	topic, id string) ([]*client.MessageStatus, error) {
	s := &keySearch{peekFlags: &peekFlags{topic: topic, max: protocol.MaxPeekMessages}, app: a, client: c}
	s.match = func(m *client.StoredMessage) bool { return strings.HasPrefix(m.UniqueKey(), id+"#") }
	ids, err := s.searchEverywhere(ctx)
	if err != nil {
		return nil, err
	}
	if len(ids) == 0 {
		return nil, client.ErrMessageNotFound
	}
	found := make([]*client.MessageStatus, len(ids))
	for i := 0; err == nil && i < len(ids); i++ {
		found[i], err = callWithin(ctx, a.timeout, func(ctx context.Context) (*client.MessageStatus, error) {
			return c.FindDelayed(ctx, ids[i])
		})
	}
	return found, err
}

// searchEverywhere returns the matches among the topic's delayed messages and in its queues. The latter have no handle.
// It reads the queues last, so that it does not miss a message that becomes ready meanwhile.
func (s *keySearch) searchEverywhere(ctx context.Context) (ids []client.DelayedID, err error) {
	for pages := s.client.DelayedPages(s.topic, time.Time{}); ; {
		page, err := callWithin(ctx, s.app.timeout, func(ctx context.Context) ([]client.DelayedInfo, error) {
			return pages.Next(ctx, protocol.MaxListDelayed)
		})
		if err != nil {
			return nil, err
		}
		if len(page) == 0 {
			break
		}
		for _, delayed := range page {
			m, err := callWithin(ctx, s.app.timeout, func(ctx context.Context) (*client.StoredMessage, error) {
				return s.client.PeekDelayed(ctx, s.topic, delayed.ID)
			})
			if err == nil && s.match(m) {
				ids = append(ids, delayed.ID)
			} else if err != nil && !errors.Is(err, client.ErrNotPending) {
				return nil, err
			}
		}
	}
	topics, err := callWithin(ctx, s.app.timeout, s.client.ListTopics)
	if err != nil {
		return nil, err
	}
	for _, t := range topics {
		for queue := 0; t.Name == s.topic && queue < int(t.Queues); queue++ {
			matches, err := s.searchQueue(ctx, queue)
			if err != nil {
				return nil, err
			}
			for _, m := range matches {
				if !slices.ContainsFunc(ids, func(id client.DelayedID) bool { return id.ID == m.ID }) {
					ids = append(ids, client.DelayedID{ID: m.ID})
				}
			}
		}
	}
	return ids, nil
}

// cancelByUniqueKey cancels the message with a unique key, or else the only message with that RocketMQ id.
func (a *app) cancelByUniqueKey(ctx context.Context, c *client.Client, topic, key, group string) error {
	jobs, err := callWithin(ctx, a.timeout, func(ctx context.Context) ([]client.CancelledJob, error) {
		return c.CancelMessageByKey(ctx, topic, key, group)
	})
	if !errors.Is(err, client.ErrMessageNotFound) || !isRocketMQID(key) {
		return a.showCancelled(jobs, err)
	}
	found, err := a.findByRocketMQID(ctx, c, topic, key)
	if err != nil {
		return err
	}
	if len(found) > 1 {
		return fmt.Errorf("nothing was cancelled: %d messages have this id; to choose one, run: "+
			"leasemq message show --topic %s --unique-key %s", len(found), topic, key)
	}
	return a.showCancelled(callWithin(ctx, a.timeout, func(ctx context.Context) ([]client.CancelledJob, error) {
		return c.CancelDelayed(ctx, client.DelayedID{Handle: found[0].Delayed.Handle, ID: found[0].ID}, group)
	}))
}

// callWithin calls f with a timeout.
func callWithin[T any](ctx context.Context, timeout time.Duration, f func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return f(ctx)
}
