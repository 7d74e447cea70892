package classic

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/remoting"
	"github.com/leasemq/leasemq/protocol"
)

// A broadcasting client keeps its offsets in a file, and neither commits nor retries. It reads the topic's real queues,
// and its pull is a Peek. The broker stores only that the topic has such a reader (tailTable.noteBroadcast).

const (
	// The client's offsets have the topic's id above these bits, because its file can outlive the topic. A topic that
	// is created again has higher offsets, which matters because clients never save a lower one.
	queueOffsetBits = 40
	// startMemory is how long a new consumer may take to open its queues. Clients try that every 20 s.
	startMemory = time.Minute
	// startTimeout limits how long the first heartbeat of a consumer waits for the broker.
	startTimeout = 2 * time.Second
	// maxBroadcastTopics keeps the waiting pulls of a connection from filling maxWaiting.
	maxBroadcastTopics = maxWaiting / 2 / readQueues
	// parallelPeeks limits the responses that a connection prepares at once.
	parallelPeeks = 8
)

// broadcasts is the state of a connection's broadcasting consumers.
type broadcasts struct {
	pulls      atomic.Int32
	peeks      *semaphore.Weighted
	describing sync.Mutex // lets the pulls of all queues share one description

	mu     sync.Mutex
	starts map[consumerKey]*broadcastStart
}

// broadcastStart is a consumer that has just declared a topic.
type broadcastStart struct {
	at     time.Time
	tail   *tail // nil without a heartbeat, or if the broker has not answered
	pulled [readQueues]bool
}

// clientOffset translates an offset of one of the topic's queues.
func (x *tail) clientOffset(offset uint64) int64 {
	return int64(x.info.ID)%(maxOffset>>queueOffsetBits)<<queueOffsetBits + int64(offset)
}

// queueOffset is the inverse of clientOffset. An offset from another broker lies beyond the end of any queue.
func (x *tail) queueOffset(offset int64) uint64 {
	const firstOwn = 1 << queueOffsetBits // the ids of topics begin at 1
	if 0 < offset && offset < firstOwn {
		return maxOffset
	}
	return uint64(max(offset-x.clientOffset(0), 0))
}

// noteStarts records and returns the topics of a broadcasting group that it had not declared before. A Java client
// skips a heartbeat while it sends another one, so the declaration may also come from a description.
func (c *conn) noteStarts(group groupKey, before map[string]subscription) (keys []consumerKey) {
	d, b := c.peer.declared(group.group), &c.broadcasts
	if !d.broadcasts {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.forgetOldStarts()
	for topic := range d.topics {
		if _, known := before[topic]; !known && len(b.starts) < maxBroadcastTopics {
			key := consumerKey{group, topic}
			b.starts[key], keys = &broadcastStart{at: time.Now()}, append(keys, key)
		}
	}
	return keys
}

// noteStartOffsets records where the topics of new consumers end. A Java consumer asks for that only after its start
// method has returned, and would miss what was sent in between. That method waits for the response to its heartbeat,
// if it sends one. Its route query cannot take that role: it has no group and no access key, producers send the same
// query, and it may go to another gateway.
func (c *conn) noteStartOffsets(keys []consumerKey) {
	ctx, cancel := context.WithTimeout(c.reading, startTimeout)
	defer cancel()
	for _, key := range keys {
		c.g.tails.watch(key.upstream, key.topic) // so that one poll serves all
	}
	b := &c.broadcasts
	for _, key := range keys {
		current, err := c.g.tails.get(ctx, key.upstream, key.topic)
		b.mu.Lock()
		if start := b.starts[key]; start != nil && err == nil {
			start.tail = current
		}
		b.mu.Unlock()
	}
}

// forgetOldStarts is called under the lock.
func (b *broadcasts) forgetOldStarts() {
	maps.DeleteFunc(b.starts, func(_ consumerKey, s *broadcastStart) bool { return time.Since(s.at) > startMemory })
}

// startOf lowers the end of a queue to where it was at the start of any consumer that has yet to pull it. The client's
// request does not name the group.
func (b *broadcasts) startOf(topic string, queue int, end int64) int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.forgetOldStarts()
	for key, s := range b.starts {
		if key.topic == topic && s.tail != nil && !s.pulled[queue] {
			end = min(end, s.tail.clientOffset(s.tail.ends[queue]))
		}
	}
	return end
}

// notePull reports whether a pull is the first one of its queue.
func (b *broadcasts) notePull(key consumerKey, queue int) (first bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if s := b.starts[key]; s != nil {
		first, s.pulled[queue] = !s.pulled[queue], true
	}
	return first
}

// endOffset tells a broadcasting consumer where to begin in a queue for which it has no offset.
func (r *request) endOffset() error {
	c, topic, queue := r.conn, r.Fields.Get("topic"), int(r.number("queueId", 0, readQueues-1))
	if r.invalid != nil {
		return r.invalid
	}
	r.Fields, r.Body = nil, nil
	return r.inBackground(func() error {
		ctx, cancel := context.WithTimeout(c.reading, connectTimeout)
		defer cancel()
		current, err := c.g.tails.get(ctx, r.upstream, topic)
		if err != nil {
			return r.refuseConsumer("", topic, err)
		}
		offset := c.broadcasts.startOf(topic, queue, current.clientOffset(current.ends[queue]))
		return r.succeed(remoting.Fields{{"offset", decimal(offset)}}, nil)
	})
}

// broadcastPull is a pull of a broadcasting consumer.
type broadcastPull struct {
	*pull
	key consumerKey
}

// serve answers the pull, or returns an error.
func (p broadcastPull) serve(wait time.Duration) error {
	c := p.conn
	defer c.broadcasts.pulls.Add(-1)
	if c.broadcasts.pulls.Add(1) > maxBroadcastTopics*readQueues {
		return bridge.Refuse(bridge.Throttled, "a client may have %d broadcasting subscriptions", maxBroadcastTopics)
	}
	if err := p.checkDeclaration(); err != nil {
		return err
	}
	// The client saves an offset only after a response. Without one, its restart would skip to the end again.
	if c.broadcasts.notePull(p.key, p.queue) {
		wait = 0
	}
	ctx, cancel := context.WithDeadline(c.reading, p.began.Add(maxPullWait+connectTimeout))
	defer cancel()
	timeout := time.After(wait - time.Since(p.began))
	for p.keys == c.g.Keys() { // otherwise the next pull shows whether the access key is still valid
		current, err := c.g.tails.get(ctx, p.upstream, p.key.topic)
		if err != nil {
			return err
		}
		c.g.tails.noteBroadcast(ctx, p.upstream, p.key.topic)
		if p.queue < int(current.info.Queues) && current.queueOffset(p.offset) != current.ends[p.queue] {
			if answered, err := p.tryAnswering(ctx, current); answered || err != nil {
				return err
			}
		}
		select {
		case <-current.replaced:
		case <-c.reading.Done():
			return errShuttingDown
		case <-timeout:
			p.answer(remoting.NoMessage, p.offset, nil)
			return nil
		}
	}
	p.answer(remoting.NoMessage, p.offset, nil)
	return nil
}

// checkDeclaration refuses a pull consumer, whose requests look the same, and a filter that the client cannot apply.
func (p broadcastPull) checkDeclaration() error {
	c, group := p.conn, p.key.group
	if err := bridge.CheckGroup(group); err != nil {
		return err
	}
	c.broadcasts.describing.Lock()
	defer c.broadcasts.describing.Unlock()
	d := c.peer.declared(group)
	if d.topics == nil && d.refusal == nil && !p.FromGo && time.Since(p.began) < describeTimeout {
		c.describe(c.reading, group)
		c.noteStarts(p.key.groupKey, nil)
		d = c.peer.declared(group)
	}
	switch {
	case d.broadcasts:
		return cmp.Or(d.refusal, d.topics[p.key.topic].refusal)
	case d.topics == nil && p.FromGo:
		return cmp.Or(d.refusal, errUndeclared)
	}
	return cmp.Or(d.refusal, errOffsets)
}

// tryAnswering reads the queue, and answers the pull unless it is at the end.
func (p broadcastPull) tryAnswering(ctx context.Context, current *tail) (answered bool, err error) {
	if err := p.conn.broadcasts.peeks.Acquire(ctx, 1); err != nil {
		return false, err
	}
	defer p.conn.broadcasts.peeks.Release(1)
	p.conn.awaitRoom()
	offset := current.queueOffset(p.offset)
	peeked, err := p.peek(ctx, offset)
	switch {
	case err != nil:
		return false, err
	case offset == peeked.End:
		return false, nil
	case offset > peeked.End:
		p.warn("a broadcasting consumer has an unknown offset, and continues at the end of the queue", "offset", p.offset)
	case offset < peeked.Begin && p.offset >= current.clientOffset(0):
		p.warn("a broadcasting consumer has missed messages that were deleted", "messages", peeked.Begin-offset)
	}
	status := remoting.NoMessage
	body, next, err := p.encode(peeked, current)
	if err != nil {
		return false, err
	} else if len(body) > 0 {
		status = remoting.OK
	}
	p.answer(status, current.clientOffset(next), body)
	return true, nil
}

// peek skips the messages that the broker has lost to damage, which would otherwise stop the queue for good.
func (p broadcastPull) peek(ctx context.Context, offset uint64) (*client.Peeked, error) {
	for most := min(p.maxJobs, protocol.MaxPeekMessages); ; most = 1 {
		peeked, err := p.upstream.Connected().Peek(ctx, p.key.topic, p.queue, offset, most)
		e, refused := errors.AsType[*client.StatusError](err)
		if !refused || e.Status != client.StatusUnreadable || e.Reason == client.ReasonTemporary {
			return peeked, err
		}
		if most == 1 {
			p.warn("a broadcasting consumer skips an unreadable message", "error", err)
			offset = max(offset, e.Detail) + 1
		}
	}
}

// encode returns the messages that the client wants, and the offset in the queue at which it continues.
func (p broadcastPull) encode(peeked *client.Peeked, current *tail) (body []byte, next uint64, err error) {
	var tags []string // the client filters too, so it gets all messages while its tags are in doubt
	if sub := p.conn.peer.declared(p.key.group).topics[p.key.topic]; p.filtersBy(sub) {
		tags = sub.tags
	}
	next = peeked.End
	for _, stored := range peeked.Messages {
		if err := stored.Err(); err != nil { // damaged on its way, so the next pull can succeed
			return nil, 0, err
		}
		if len(tags) == 0 || slices.Contains(tags, stored.Tag()) {
			switch longer, err := p.appendMessage(body, stored, current.clientOffset(stored.Offset)); {
			case err != nil:
				p.warn("a broadcasting consumer skips an unreadable message", "message", stored.ID, "error", err)
			case len(longer) > fullResponseBytes && len(body) > 0:
				return body, next, nil
			default:
				body = longer
				p.conn.g.Metrics.Delivered.Inc()
			}
		}
		next = stored.Offset + 1
	}
	return body, next, nil
}

func (p broadcastPull) appendMessage(b []byte, stored *client.StoredMessage, offset int64) ([]byte, error) {
	m, err := bridge.FromPeek(stored)
	if err == nil && m.Gzip {
		m.Body, err = remoting.Gunzip(m.Body)
	}
	if err != nil {
		return b, err
	}
	out := p.conn.toClient(m)
	out.Queue, out.Offset = p.queue, offset
	return out.Append(b)
}

func (p broadcastPull) warn(text string, details ...any) {
	p.conn.g.Log.Warn(text, append([]any{
		"group", p.key.group, "topic", p.key.topic, "queue", p.queue, "consumer", p.conn.name(),
	}, details...)...)
}
