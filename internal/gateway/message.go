package gateway

import (
	"crypto/md5"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/protocol"
)

// These properties carry the fields that a leasemq message has no place for. RocketMQ clients do not see them.
const (
	ownPrefix           = "leasemq-rmq-"
	propertyBorn        = ownPrefix + "born"        // milliseconds since 1970, a space, and the sender's host
	propertyKeys        = ownPrefix + "keys"        // a JSON array, if Message.Key cannot hold them
	propertyDeliverAt   = ownPrefix + "deliver-at"  // milliseconds since 1970
	propertyTrace       = ownPrefix + "trace"       // the trace context
	propertyGzip        = ownPrefix + "gzip"        // present if the sender compressed the body
	propertyTransaction = ownPrefix + "transaction" // the client id of the sender
	propertyPriority    = ownPrefix + "priority"    // the sender's number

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

// toBroker translates a message that a client has sent.
func toBroker(m *wire.Message, sender string) (*client.Message, error) {
	if err := checkMessage(m); err != nil {
		return nil, err
	}
	h := m.Header
	out := &client.Message{Tag: h.GetTag(), OrderKey: h.GetMessageGroup(), Body: m.Body}
	add := func(name, value string) {
		out.Properties = append(out.Properties, client.Property{Name: name, Value: value})
	}
	for _, name := range slices.Sorted(maps.Keys(m.Properties)) {
		if name == "" || len(name) > protocol.MaxFieldBytes || strings.HasPrefix(name, ownPrefix) {
			return nil, refuse(wire.Code_BAD_PROPERTY, "the property name %.64q is empty, too long or reserved", name)
		}
		if name != propertyToken { // consumers copy the properties of a message when they forward it
			add(name, m.Properties[name])
		}
	}
	sendersProperties := len(out.Properties)
	if len(h.Keys) > 0 && len(h.Keys[0]) <= protocol.MaxFieldBytes {
		out.Key = h.Keys[0]
	}
	if len(h.Keys) > 1 || len(h.Keys) == 1 && out.Key == "" {
		keys, _ := json.Marshal(h.Keys) // strings always encode
		add(propertyKeys, string(keys))
	}
	if h.GetTrace() != "" {
		add(propertyTrace, h.GetTrace())
	}
	if h.Encoding == wire.Header_GZIP {
		add(propertyGzip, "1")
	}
	if h.DeliverAt != nil {
		out.DeliverAt = h.DeliverAt.AsTime()
		add(propertyDeliverAt, strconv.FormatInt(out.DeliverAt.UnixMilli(), 10))
	}
	if h.Kind == wire.Kind_TRANSACTIONAL {
		out.Delay = transactionDelay
		add(propertyTransaction, sender)
	}
	if h.Priority != nil {
		out.Priority = levelOf(*h.Priority)
		add(propertyPriority, strconv.Itoa(int(*h.Priority)))
	}
	out.UniqueKey = uniqueKey(h.Id, sender, out)
	// This comes after the unique key, because clients set the time again when they repeat a send.
	add(propertyBorn, strconv.FormatInt(h.BornAt.AsTime().UnixMilli(), 10)+" "+h.BornHost)
	if !out.HasRoomFor() {
		added := len(out.Properties) - sendersProperties
		if out.Priority != client.PriorityNormal {
			added++
		}
		return nil, refuse(wire.Code_PROPERTIES_TOO_LARGE,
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

func checkMessage(m *wire.Message) error {
	const limit = protocol.MaxFieldBytes
	switch h := m.Header; {
	case h.GetId() == "" || len(h.Id) > maxIDBytes:
		return refuse(wire.Code_BAD_MESSAGE_ID, "a message id must have 1 to %d bytes", maxIDBytes)
	case len(m.Body) > protocol.MaxBodyBytes:
		return refuse(wire.Code_BODY_TOO_LARGE, "the body has %d bytes; the limit is %d",
			len(m.Body), protocol.MaxBodyBytes)
	case len(h.GetTag()) > limit:
		return refuse(wire.Code_BAD_TAG, "the tag has %d bytes; the limit is %d", len(h.GetTag()), limit)
	case len(h.GetMessageGroup()) > limit:
		return refuse(wire.Code_BAD_MESSAGE_GROUP, "the message group has %d bytes; the limit is %d",
			len(h.GetMessageGroup()), limit)
	case h.Kind > wire.Kind_TRANSACTIONAL && h.Kind != wire.Kind_PRIORITY:
		return refuse(wire.Code_KIND_CONFLICT, "lite topics are not supported")
	case h.DeliverAt == nil:
		return nil
	case h.Kind == wire.Kind_TRANSACTIONAL:
		return refuse(wire.Code_KIND_CONFLICT, "a transactional message cannot have a delivery time")
	case !h.DeliverAt.IsValid() || h.DeliverAt.Seconds < 0 || time.Until(h.DeliverAt.AsTime()) > client.MaxDelay:
		return refuse(wire.Code_BAD_DELIVERY_TIME, "the delivery time must be after 1970 and at most 365 days ahead")
	}
	return nil
}

// toClient translates a stored message, which may also come from a leasemq producer. It fails if it is damaged.
func toClient(m *client.StoredMessage) (*wire.Message, error) {
	body, err := m.Body()
	if err != nil {
		return nil, err
	}
	h := &wire.Header{
		Id: m.ID.String(), Kind: wire.Kind_NORMAL, Encoding: wire.Header_PLAIN,
		Tag: optionalText(m.Tag()), MessageGroup: optionalText(m.OrderKey()),
		BornAt: timestamppb.New(m.BornAt), StoredAt: timestamppb.New(m.BornAt),
		Queue: int32(m.Queue), Offset: new(int64(m.Offset)),
		// MD5 in upper case is the only digest that all clients write in the same way.
		Digest: &wire.Header_Digest{Algorithm: wire.Header_Digest_MD5, Hex: fmt.Sprintf("%X", md5.Sum(body))},
	}
	if key := m.Key(); key != "" {
		h.Keys = []string{validText(key)}
	}
	if h.MessageGroup != nil {
		h.Kind = wire.Kind_FIFO
	}
	out := &wire.Message{Topic: &wire.Name{Name: m.Topic}, Header: h, Body: body, Properties: map[string]string{}}
	key, viaGateway := m.UniqueKey(), false
	for _, p := range m.Properties() {
		switch value := validText(p.Value); p.Name {
		case propertyBorn:
			ms, host, _ := strings.Cut(value, " ")
			h.BornAt, h.BornHost, viaGateway = parseTimestamp(ms), host, true
		case propertyKeys:
			var keys []string
			if json.Unmarshal([]byte(value), &keys) == nil {
				h.Keys = keys
			}
		case propertyDeliverAt:
			h.DeliverAt, h.Kind = parseTimestamp(value), wire.Kind_DELAYED
		case propertyTrace:
			h.Trace = &value
		case propertyGzip:
			h.Encoding = wire.Header_GZIP
		case propertyTransaction:
			h.Kind = wire.Kind_TRANSACTIONAL
		case propertyPriority:
			priority, _ := strconv.ParseInt(value, 10, 32)
			h.Priority = new(int32(priority))
		case propertyDeadKey:
			key = value
		default:
			out.Properties[validText(p.Name)] = value
		}
	}
	if viaGateway && key != "" {
		h.Id = validText(senderID(key))
	}
	if h.Priority != nil {
		delete(out.Properties, codec.PropertyPriority)
		if h.Kind == wire.Kind_NORMAL {
			h.Kind = wire.Kind_PRIORITY
		}
	}
	return out, nil
}

func optionalText(s string) *string {
	if s == "" {
		return nil
	}
	return new(validText(s))
}

func parseTimestamp(ms string) *timestamppb.Timestamp {
	const lastOfYear9999 = 253402300799999 // clients refuse later times
	n, _ := strconv.ParseInt(ms, 10, 64)
	return timestamppb.New(time.UnixMilli(min(max(n, 0), lastOfYear9999)))
}
