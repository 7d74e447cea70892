package grpcapi

import (
	"crypto/md5"
	"fmt"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
)

// toBroker translates a message that a client has sent.
func toBroker(sent *wire.Message, sender string) (*client.Message, error) {
	h := sent.Header
	if h == nil {
		h = new(wire.Header)
	}
	if h.Kind > wire.Kind_TRANSACTIONAL && h.Kind != wire.Kind_PRIORITY {
		return nil, refuse(wire.Code_KIND_CONFLICT, "lite topics are not supported")
	}
	m := bridge.Message{
		ID: h.Id, Tag: h.GetTag(), OrderKey: h.GetMessageGroup(), Keys: h.Keys, Properties: sent.Properties,
		Body: sent.Body, Gzip: h.Encoding == wire.Header_GZIP, Trace: h.GetTrace(), Priority: h.Priority,
		BornAt: h.BornAt.AsTime(), BornHost: h.BornHost,
		Transactional: h.Kind == wire.Kind_TRANSACTIONAL, Sender: sender,
	}
	if h.DeliverAt != nil {
		if m.DeliverAt = h.DeliverAt.AsTime(); !h.DeliverAt.IsValid() || m.DeliverAt.IsZero() {
			return nil, bridge.ErrDeliveryTime
		}
	}
	return m.ToBroker()
}

// toClient translates a message that comes from the broker.
func toClient(m *bridge.Message) *wire.Message {
	if m.HasQueueKey() {
		m.OrderKey = ""
	}
	h := &wire.Header{
		Id: validText(m.ID), Kind: kindOf(m), Encoding: wire.Header_PLAIN, Priority: m.Priority,
		Tag: optionalText(m.Tag), MessageGroup: optionalText(m.OrderKey), Trace: optionalText(m.Trace),
		BornAt: timestamppb.New(m.BornAt), BornHost: validText(m.BornHost), StoredAt: timestamppb.New(m.Stored.BornAt),
		Queue: int32(m.Stored.Queue), Offset: new(int64(m.Stored.Offset)),
		// MD5 in upper case is the only digest that all clients write in the same way.
		Digest: &wire.Header_Digest{Algorithm: wire.Header_Digest_MD5, Hex: fmt.Sprintf("%X", md5.Sum(m.Body))},
	}
	for _, key := range m.Keys {
		h.Keys = append(h.Keys, validText(key))
	}
	if m.Gzip {
		h.Encoding = wire.Header_GZIP
	}
	if !m.DeliverAt.IsZero() {
		h.DeliverAt = timestamppb.New(m.DeliverAt)
	}
	for name, value := range m.Properties {
		if !utf8.ValidString(name) || !utf8.ValidString(value) {
			delete(m.Properties, name)
			m.Properties[validText(name)] = validText(value)
		}
	}
	return &wire.Message{Topic: &wire.Name{Name: m.Stored.Topic}, Header: h, Body: m.Body, Properties: m.Properties}
}

func kindOf(m *bridge.Message) wire.Kind {
	switch {
	case m.Transactional:
		return wire.Kind_TRANSACTIONAL
	case !m.DeliverAt.IsZero():
		return wire.Kind_DELAYED
	case m.OrderKey != "":
		return wire.Kind_FIFO
	case m.Priority != nil:
		return wire.Kind_PRIORITY
	}
	return wire.Kind_NORMAL
}

func optionalText(s string) *string {
	if s == "" {
		return nil
	}
	return new(validText(s))
}
