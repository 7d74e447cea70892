package bridge

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

const (
	// Every shard accepts a key with queueKeyPrefix. A gateway that routes uses the other prefix, so that a shard refuses
	// a queue that has moved, and does not give it up while its jobs are open.
	queueKeyPrefix       = codec.GatewayQueuePrefix
	routedQueueKeyPrefix = "rocketmq-routed-queue-"

	// queuesTTL is how long the gateway uses a topic's number of queues. That number changes only if the topic is
	// deleted and created again.
	queuesTTL = time.Minute
	// A send waits for that number as long as it would be retried, or briefly if an older number is known.
	firstReadTimeout = 2 * time.Minute
	refreshTimeout   = time.Second
)

// QueueKey returns the order key for the queue that a classic sender has chosen. It names the topic, because an order
// key applies across the topics of a group.
func (c *Connection) QueueKey(topic string, queue int64) string {
	prefix := queueKeyPrefix
	if c.shards != nil {
		prefix = routedQueueKeyPrefix
	}
	return prefix + strconv.FormatInt(queue, 10) + "@" + topic
}

// HasQueueKey reports whether the order key stands for a queue, and so does not show that the sender wants any order.
func (m *Message) HasQueueKey() bool {
	return strings.HasPrefix(m.OrderKey, queueKeyPrefix) || strings.HasPrefix(m.OrderKey, routedQueueKeyPrefix)
}

type cachedQueues struct {
	isOne  bool
	readAt time.Time
}

// HasTotalOrder reports whether all messages of a topic get the key of queue 0, because it has one queue or is among
// Options.TotalOrderTopics. For a topic that is new to the gateway it waits for the broker, because a wrong key would
// break the order.
func (u *Upstream) HasTotalOrder(ctx context.Context, conn *Connection, topic string) (bool, error) {
	if slices.Contains(u.b.Options.TotalOrderTopics, topic) {
		return true, nil
	}
	value, _ := u.queues.Load(topic)
	cached, known := value.(cachedQueues)
	if known && time.Since(cached.readAt) < queuesTTL {
		return cached.isOne, nil
	}
	timeout := firstReadTimeout
	if known {
		timeout = refreshTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	switch queues, err := plumbing.KeyQueues(ctx, conn.Client, topic); {
	case errors.Is(err, client.ErrTopicNotFound), errors.Is(err, client.ErrNotAllowed):
		u.queues.Delete(topic)
		return false, nil // the send creates a topic with several queues, or reports the problem
	case err == nil:
		cached.isOne = queues == 1
	case !known:
		return false, err
	}
	u.queues.Store(topic, cachedQueues{cached.isOne, time.Now()})
	return cached.isOne, nil
}
