package grpcapi

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/protocol"
)

// send stores the messages of a request, or none of them if one is invalid. A send that the client repeats is stored
// once (see uniqueKey).
func (g *Gateway) send(ctx context.Context, c caller, r *wire.SendRequest) (reply, error) {
	if n := len(r.Messages); n == 0 || n > maxEntries {
		return nil, refuse(wire.Code_BAD_REQUEST, "the request has %d messages; it must have 1 to %d", n, maxEntries)
	}
	topic := r.Messages[0].Topic.GetName()
	messages := make([]*client.Message, len(r.Messages))
	for i, m := range r.Messages {
		name, err := topicName(m.Topic)
		if err != nil {
			return nil, err
		}
		if name != topic {
			return nil, refuse(wire.Code_BAD_REQUEST, "all messages of a request must have the same topic")
		}
		if messages[i], err = toBroker(m, c.id); err != nil {
			return nil, err
		}
	}
	conn, err := c.Connect(ctx)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(r.Messages, func(m *wire.Message) bool { return m.Header.Kind == wire.Kind_TRANSACTIONAL }) {
		if err := c.RequireChecks(ctx, conn, topic); err != nil {
			return nil, err
		}
	}
	hasTotalOrder, err := c.HasTotalOrder(ctx, conn, topic)
	if err != nil {
		return nil, err
	}
	for _, m := range messages {
		if hasTotalOrder && m.OrderKey == "" {
			m.OrderKey = conn.QueueKey(topic, 0)
		}
	}
	results, err := conn.Sender.SendBatch(ctx, topic, messages)
	if len(results) != len(messages) {
		return nil, err
	}
	c.resendWithoutPriority(ctx, conn, topic, messages, results)
	answer := new(wire.SendReply)
	for i, result := range results {
		h := r.Messages[i].Header
		entry := &wire.SendReply_Entry{Status: statusOf(result.Err), Id: h.Id, Offset: int64(result.Offset)}
		answer.Status, answer.Entries = combine(answer.Status, entry.Status), append(answer.Entries, entry)
		if result.Err != nil {
			continue
		}
		g.Metrics.Sent.Inc()
		switch id := bridge.DelayedOf(&result); {
		case h.Kind == wire.Kind_TRANSACTIONAL:
			entry.Transaction = id.String()
			g.producers.addTopic(c, topic)
		case h.DeliverAt != nil:
			entry.RecallHandle = id.String() + "." + h.Id
		}
	}
	return answer, nil
}

// resendWithoutPriority stores the messages that were refused because their topic has no priorities, and updates their
// results. The gateway leaves it to the operator to turn priorities on, because that cannot be undone.
func (c caller) resendWithoutPriority(ctx context.Context, conn *bridge.Connection, topic string,
	messages []*client.Message, results []client.SendResult) {
	for i, m := range messages {
		isInvalid := bridge.BrokerStatus(results[i].Err) == protocol.Invalid
		if m.Priority == client.PriorityNormal || !isInvalid || errors.Is(results[i].Err, client.ErrWrongShard) {
			continue
		}
		m.Priority = client.PriorityNormal
		if again, _ := conn.Sender.SendBatch(ctx, topic, messages[i:i+1]); len(again) == 1 {
			results[i] = again[0]
		}
		if results[i].Err == nil {
			c.WarnAboutPriorities(topic)
		}
	}
}

func (g *Gateway) recall(ctx context.Context, c caller, r *wire.RecallRequest) (reply, error) {
	topic, err := topicName(r.Topic)
	if err != nil {
		return nil, err
	}
	delayed, messageID, ok := strings.Cut(r.RecallHandle, ".")
	id, isValid := bridge.ParseDelayed(delayed)
	if !ok || !isValid || len(r.RecallHandle) > maxHandleChars {
		return nil, refuse(wire.Code_BAD_REQUEST, "the recall handle is damaged or was not issued by a leasemq gateway")
	}
	if id.ID.Handle == 0 {
		return nil, refuse(wire.Code_NO_MESSAGE, "the message was ready as soon as it was sent")
	}
	conn, err := c.ConnectTo(ctx, id)
	if err != nil {
		return nil, err
	}
	err = conn.Resolve(ctx, topic, id.ID, false)
	if errors.Is(err, bridge.ErrReleased) || errors.Is(err, client.ErrHandleNotFound) {
		return nil, refuse(wire.Code_NO_MESSAGE, "cannot recall the message: %v", err)
	}
	return &wire.RecallReply{Status: statusOK, Id: messageID}, err
}
