package classic

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/remoting"
	"github.com/leasemq/leasemq/protocol"
)

// connectTimeout is below the clients' default timeout of 3 s, so that they learn why a send has failed.
const connectTimeout = 2500 * time.Millisecond

// The approximate memory of a parsed message and of each of its strings, apart from their contents.
const messageOverheadBytes, stringOverheadBytes = 512, 32

var shortSendFields = map[string]string{
	"topic": "b", "queueId": "e", "sysFlag": "f", "bornTimestamp": "g", "flag": "h",
	"properties": "i", "maxReconsumeTimes": "l", "batch": "m",
}

func (r *request) isSend() bool {
	return r.Code == remoting.Send || r.Code == remoting.SendShort || r.Code == remoting.SendBatch
}

// sendField returns the name that a field has in this kind of send.
func (r *request) sendField(name string) string {
	if r.Code == remoting.Send {
		return name
	}
	return shortSendFields[name]
}

// queuedSend is a send that has been parsed and recorded, but not yet passed to the broker.
type queuedSend struct {
	*request
	topic    string
	messages []*bridge.Message
	attempt  *sendAttempt
	size     int64 // see sizeBytes
}

// sizeBytes estimates the memory of a parsed send. A send that exceeds maxQueuedBytes is queued alone.
func (r *request) sizeBytes(messages []*bridge.Message) int64 {
	size := len(r.Body) + len(r.Remark)
	for _, field := range r.Fields {
		size += len(field[0]) + len(field[1])
	}
	for _, m := range messages {
		size += messageOverheadBytes + (len(m.Keys)+2*len(m.Properties))*stringOverheadBytes
	}
	return min(int64(size), maxQueuedBytes)
}

// send queues a send, so that a slow broker does not hold up the commits on the same connection. If the queue is full,
// it waits, because a refusal would lose one-way sends.
func (r *request) send() error {
	c, topic := r.conn, r.Fields.Get(r.sendField("topic"))
	if group, ok := strings.CutPrefix(topic, retryPrefix); ok {
		return r.sendToRetryTopic(group)
	}
	if topic == traceTopic { // discarded, because an error would fill the client's log
		return r.succeed(sendResponse(0, make([]client.SendResult, 1)), nil)
	}
	c.hasSent.Store(true)
	s, err := r.accept(topic)
	if errors.Is(err, errRequestReply) {
		return r.logRefusal(err)
	} else if err != nil {
		return err
	}
	unreadUntil := c.unreadUntil.Swap(math.MaxInt64)
	defer func() {
		if time.Since(r.began) > watchInterval {
			unreadUntil = time.Now().Add(silenceLimit).UnixNano()
		}
		c.unreadUntil.Store(unreadUntil)
	}()
	if c.queuedBytes.Acquire(c.g.Running, s.size) != nil || c.waiting.Acquire(c.g.Running, 1) != nil {
		return errShuttingDown
	}
	c.sends <- s
	return nil
}

// accept parses a send, and refuses all of its messages if one is invalid. It records the send before the send is
// queued, because the gateway could otherwise confirm an attempt while its retry is still unnoticed in a queue.
func (r *request) accept(topic string) (*queuedSend, error) {
	queue := r.number(r.sendField("queueId"), -1, writeQueues-1)
	if queue < 0 {
		queue = rand.Int64N(writeQueues)
	}
	messages, err := r.parseSend()
	if err := cmp.Or(bridge.CheckTopic(topic), err); err != nil {
		return nil, err
	}
	s := &queuedSend{request: r, topic: topic, messages: messages, size: r.sizeBytes(messages)}
	s.attempt = r.conn.g.sends.begin(r, topic, queue, messages[0])
	r.Fields, r.Body = nil, nil
	return s, nil
}

// forwardSends passes the sends of a connection to the broker in order, without waiting for their results.
func (c *conn) forwardSends() {
	for s := range c.sends {
		if err := s.forward(); err != nil {
			c.g.sends.forget(s.attempt)
			s.fail(err)
			c.waiting.Release(1)
		}
		c.queuedBytes.Release(s.size)
	}
}

// forward passes the messages of a send to the broker, and sees to the response. If it fails, it has passed none.
func (s *queuedSend) forward() error {
	r, g, topic, attempt := s.request, s.conn.g, s.topic, s.attempt
	transactional := s.messages[0].Transactional
	broker, err := r.connect(topic, transactional)
	if err != nil {
		return err
	}
	hasTotalOrder, err := r.upstream.HasTotalOrder(g.Running, broker, topic)
	if err != nil {
		return err
	}
	queue := attempt.queue
	if hasTotalOrder {
		queue = 0
	}
	stored := make([]*client.Message, len(s.messages))
	for i, m := range s.messages {
		m.OrderKey, m.Sender = broker.QueueKey(topic, queue), strconv.FormatUint(attempt.nonce+uint64(i), 16)
		if m.ID == "" { // the Go client gives the messages of a batch no ids
			m.ID = fmt.Sprintf("%016X%016X", attempt.nonce, i)
		}
		if stored[i], err = m.ToBroker(); err != nil {
			return err
		}
		stored[i].Topic = topic
	}
	sendAll(g.Running, broker.Sender, stored, func(results []client.SendResult) {
		defer r.conn.waiting.Release(1)
		r.answerSend(attempt, topic, transactional, results)
	})
	return nil
}

func (r *request) parseSend() ([]*bridge.Message, error) {
	systemFlag := r.number(r.sendField("sysFlag"), 0, math.MaxInt32)
	flag := int32(r.number(r.sendField("flag"), math.MinInt32, math.MaxInt32))
	bornAt := time.UnixMilli(r.number(r.sendField("bornTimestamp"), 0, math.MaxInt64))
	body, err := remoting.Decompress(r.Body, systemFlag, protocol.MaxBodyBytes)
	if err := cmp.Or(r.invalid, err); err != nil {
		return nil, err
	}
	r.Body = body
	sent := []remoting.Sent{{Flag: flag, Properties: r.Fields.Get(r.sendField("properties")), Body: body}}
	if r.Code == remoting.SendBatch || r.Fields.Get(r.sendField("batch")) == "true" {
		if sent, err = remoting.ParseBatch(body); err != nil {
			return nil, err
		}
	}
	messages := make([]*bridge.Message, len(sent))
	for i := range sent {
		if messages[i], err = r.conn.g.parseMessage(sent[i]); err != nil {
			return nil, err
		}
		messages[i].BornAt, messages[i].BornHost = bornAt, r.conn.from
		if messages[i].Transactional && len(sent) > 1 {
			return nil, bridge.Refuse(bridge.BadTransaction, "a batch cannot contain a transaction")
		}
	}
	if m := messages[0]; m.Transactional {
		r.noteProducer(m.ProducerGroup)
	}
	return messages, nil
}

func (r *request) connect(topic string, transactional bool) (*bridge.Connection, error) {
	if broker := r.upstream.Connected(); broker != nil && !transactional {
		return broker, nil
	}
	ctx, cancel := context.WithDeadline(r.conn.g.Running, r.began.Add(connectTimeout))
	defer cancel()
	broker, err := r.upstream.Connect(ctx)
	if err == nil && transactional {
		err = r.upstream.RequireChecks(ctx, broker, topic)
	}
	return broker, err
}

// sendAll calls done once, when all messages have a result. The producer batches them with those of other clients.
func sendAll(ctx context.Context, p bridge.Sender, messages []*client.Message, done func([]client.SendResult)) {
	results := make([]client.SendResult, len(messages))
	var finished atomic.Int32
	for i, m := range messages {
		finish := func(result client.SendResult, err error) {
			result.Err = err
			if results[i] = result; int(finished.Add(1)) == len(results) {
				done(results)
			}
		}
		if err := p.SendAsync(ctx, m, finish); err != nil {
			finish(client.SendResult{}, err)
		}
	}
}

func (r *request) answerSend(attempt *sendAttempt, topic string, transactional bool, results []client.SendResult) {
	g := r.conn.g
	var err error
	for _, result := range results {
		if err = cmp.Or(err, result.Err); result.Err == nil {
			g.Metrics.Sent.Inc()
		}
	}
	fields := sendResponse(attempt.queue, results)
	if transactional && err == nil {
		r.upstream.WatchTransactions(topic)
		fields = append(fields, [2]string{"transactionId", transactionID(topic, bridge.DelayedOf(&results[0]))})
	}
	g.sends.finish(attempt, func(repeated bool) (confirmed bool) {
		if repeated {
			err = errRepeated
		}
		if err != nil {
			r.fail(err)
			return false
		}
		return r.respond(remoting.Frame{Fields: fields})
	})
}

func sendResponse(queue int64, results []client.SendResult) remoting.Fields {
	ids := make([]string, len(results))
	for i, result := range results { // clients parse these ids as an address, a port and an offset
		ids[i] = fmt.Sprintf("%032X", binary.LittleEndian.Uint64(result.ID[8:]))
	}
	return remoting.Fields{
		{"msgId", strings.Join(ids, ",")}, {"queueId", decimal(queue)},
		{"queueOffset", decimal(int64(results[0].Offset))}, {propertyTracing, "false"},
	}
}
