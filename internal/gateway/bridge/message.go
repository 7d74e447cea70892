package bridge

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// These properties carry the fields that a leasemq message has no place for. RocketMQ clients do not see them.
const (
	ownPrefix           = "leasemq-rmq-"
	propertyBorn        = codec.PropertyGatewayBorn // milliseconds since 1970, a space, and the sender's host
	propertyKeys        = ownPrefix + "keys"        // a JSON array, if Message.Key cannot hold them
	propertyDeliverAt   = ownPrefix + "deliver-at"  // milliseconds since 1970
	propertyTrace       = ownPrefix + "trace"       // the trace context
	propertyGzip        = ownPrefix + "gzip"        // present if the sender compressed the body
	propertyTransaction = codec.PropertyTransaction // the client id of the sender
	propertyPriority    = ownPrefix + "priority"    // the sender's number
	propertyFlag        = ownPrefix + "flag"        // the application's number on a classic message
	propertyProducers   = codec.PropertyProducers   // the producer group of a classic transaction

	// propertyDeadKey is where the broker keeps the unique key of a message in a dead-letter topic.
	propertyDeadKey = "leasemq-dead-unique-key"
)

// propertyToken gives a consumer the fencing token of its delivery, in decimal. It is never stored.
const propertyToken = "leasemq-fencing-token"

// RocketMQ's priorities run from 0 to 9 by default, and a higher one is more urgent.
const (
	lowestNormalPriority = 4
	lowestHighPriority   = 7
)

// Message is a message as RocketMQ clients see it. Its strings need not be valid UTF-8.
type Message struct {
	ID, Tag, OrderKey string
	Keys              []string
	Properties        map[string]string
	Body              []byte
	Gzip              bool // the sender has compressed Body
	Trace             string
	Priority          *int32
	BornAt            time.Time
	BornHost          string
	DeliverAt         time.Time
	Delay             time.Duration // not returned by FromBroker
	Flag              int32
	Transactional     bool
	ProducerGroup     string // of a classic transaction
	// Sender is part of the unique key. It is stored only for a transaction without a ProducerGroup.
	Sender string
	// Stored is set by FromBroker.
	Stored *client.StoredMessage
}

// ErrDeliveryTime refuses a message whose delivery time is out of range.
var ErrDeliveryTime = Refuse(BadDeliveryTime, "the delivery time must be after 1970 and at most 365 days ahead")

// ToBroker translates a message that a client has sent, or refuses it.
func (m *Message) ToBroker() (*client.Message, error) {
	if err := checkMessage(m); err != nil {
		return nil, err
	}
	out := &client.Message{Tag: m.Tag, OrderKey: m.OrderKey, Body: m.Body, Delay: m.Delay}
	add := func(name, value string) {
		out.Properties = append(out.Properties, client.Property{Name: name, Value: value})
	}
	for _, name := range slices.Sorted(maps.Keys(m.Properties)) {
		if name == "" || len(name) > protocol.MaxFieldBytes || strings.HasPrefix(name, ownPrefix) {
			return nil, Refuse(BadProperty, "the property name %.64q is empty, too long or reserved", name)
		}
		if name != propertyToken { // consumers copy the properties of a message when they forward it
			add(name, m.Properties[name])
		}
	}
	sendersProperties := len(out.Properties)
	if len(m.Keys) > 0 && len(m.Keys[0]) <= protocol.MaxFieldBytes {
		out.Key = m.Keys[0]
	}
	if len(m.Keys) > 1 || len(m.Keys) == 1 && out.Key == "" {
		keys, _ := json.Marshal(m.Keys) // strings always encode
		add(propertyKeys, string(keys))
	}
	if m.Trace != "" {
		add(propertyTrace, m.Trace)
	}
	if m.Gzip {
		add(propertyGzip, "1")
	}
	if !m.DeliverAt.IsZero() {
		out.DeliverAt = m.DeliverAt
		add(propertyDeliverAt, strconv.FormatInt(out.DeliverAt.UnixMilli(), 10))
	}
	if m.Transactional {
		out.Delay = TransactionDelay
		if m.ProducerGroup != "" {
			add(propertyProducers, m.ProducerGroup)
		} else {
			add(propertyTransaction, m.Sender)
		}
	}
	if m.Flag != 0 {
		add(propertyFlag, strconv.Itoa(int(m.Flag)))
	}
	if m.Priority != nil {
		out.Priority = levelOf(*m.Priority)
		add(propertyPriority, strconv.Itoa(int(*m.Priority)))
	}
	out.UniqueKey = uniqueKey(m.ID, m.Sender, out)
	// This comes after the unique key, because clients set the time again when they repeat a send.
	add(propertyBorn, strconv.FormatInt(m.BornAt.UnixMilli(), 10)+" "+m.BornHost)
	if !plumbing.HasRoomFor(out) {
		added := len(out.Properties) - sendersProperties
		if out.Priority != client.PriorityNormal {
			added++
		}
		return nil, Refuse(PropertiesTooLarge,
			"a message may have %d properties of %d bytes in total, including %d that the gateway adds",
			codec.MaxProperties, codec.MaxPropertyBytes, added)
	}
	return out, nil
}

func levelOf(priority int32) client.Priority {
	switch {
	case priority >= lowestHighPriority:
		return client.PriorityHigh
	case priority >= lowestNormalPriority:
		return client.PriorityNormal
	}
	return client.PriorityLow
}

func checkMessage(m *Message) error {
	const limit = protocol.MaxFieldBytes
	switch {
	case m.ID == "" || len(m.ID) > maxIDBytes:
		return Refuse(BadMessageID, "a message id must have 1 to %d bytes", maxIDBytes)
	case len(m.Body) > protocol.MaxBodyBytes:
		return Refuse(BodyTooLarge, "the body has %d bytes; the limit is %d",
			len(m.Body), protocol.MaxBodyBytes)
	case len(m.Tag) > limit:
		return Refuse(BadTag, "the tag has %d bytes; the limit is %d", len(m.Tag), limit)
	case len(m.OrderKey) > limit:
		return Refuse(BadMessageGroup, "the message group has %d bytes; the limit is %d",
			len(m.OrderKey), limit)
	case m.Transactional && (m.Delay > 0 || !m.DeliverAt.IsZero()):
		return Refuse(KindConflict, "a transactional message cannot have a delivery time")
	case m.DeliverAt.IsZero():
	case m.DeliverAt.Unix() < 0 || time.Until(m.DeliverAt) > client.MaxDelay:
		return ErrDeliveryTime
	}
	return nil
}

// FromBroker translates a stored message, which may also come from a leasemq producer. It fails if it is damaged.
func FromBroker(stored *client.StoredMessage) (*Message, error) {
	body, err := stored.Body()
	if err != nil {
		return nil, err
	}
	m := &Message{
		Tag: stored.Tag(), OrderKey: stored.OrderKey(), Properties: map[string]string{}, Body: body,
		BornAt: stored.BornAt, Stored: stored,
	}
	if key := stored.Key(); key != "" {
		m.Keys = []string{key}
	}
	key, viaGateway := stored.UniqueKey(), false
	for _, p := range stored.Properties() {
		switch p.Name {
		case propertyBorn:
			ms, host, _ := strings.Cut(p.Value, " ")
			m.BornAt, m.BornHost, viaGateway = parseTime(ms), host, true
		case propertyKeys:
			var keys []string
			if json.Unmarshal([]byte(p.Value), &keys) == nil {
				m.Keys = keys
			}
		case propertyDeliverAt:
			m.DeliverAt = parseTime(p.Value)
		case propertyTrace:
			m.Trace = p.Value
		case propertyGzip:
			m.Gzip = true
		case propertyTransaction:
			m.Transactional, m.Sender = true, p.Value
		case propertyProducers:
			m.Transactional, m.ProducerGroup = true, p.Value
		case propertyFlag:
			flag, _ := strconv.ParseInt(p.Value, 10, 32)
			m.Flag = int32(flag)
		case propertyPriority:
			priority, _ := strconv.ParseInt(p.Value, 10, 32)
			m.Priority = new(int32(priority))
		case propertyDeadKey:
			key = p.Value
		default:
			m.Properties[p.Name] = p.Value
		}
	}
	if viaGateway && key != "" {
		m.ID = senderID(key)
	} else {
		m.ID = stored.ID.String()
	}
	if m.Priority != nil {
		delete(m.Properties, codec.PropertyPriority)
	}
	return m, nil
}

// FromPeek is FromBroker for a message that is read without a group. An error says why no consumer may get it. Unlike
// a pop, a peek also returns the message of a transaction that was never committed.
func FromPeek(stored *client.StoredMessage) (*Message, error) {
	m, err := FromBroker(stored)
	if err == nil && m.Transactional && time.Since(stored.BornAt).Milliseconds() > codec.LatestCommitMs {
		return nil, errors.New("the transaction is a year old, and may never have been committed")
	}
	return m, err
}

// FromDelivery is FromBroker with the fencing token. After an error, the message must become a dead letter.
func FromDelivery(d *client.Delivery) (*Message, error) {
	m, err := FromBroker(&d.StoredMessage)
	if err != nil {
		return nil, err
	}
	m.Properties[propertyToken] = strconv.FormatUint(d.Token, 10)
	return m, nil
}

func parseTime(ms string) time.Time {
	const lastOfYear9999 = 253402300799999 // clients refuse later times
	n, _ := strconv.ParseInt(ms, 10, 64)
	return time.UnixMilli(min(max(n, 0), lastOfYear9999))
}
