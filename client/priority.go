package client

import (
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Priority is the level of a message in a topic with TopicOptions.Priorities. Its text form is "high", "normal" or
// "low". The numeric values have no order.
type Priority = protocol.Priority

// The priorities of a message. The zero value is PriorityNormal.
const (
	PriorityHigh   = protocol.PriorityHigh
	PriorityNormal = protocol.PriorityNormal
	PriorityLow    = protocol.PriorityLow
)

// Priority returns the priority that the sender set, or PriorityNormal.
func (m *StoredMessage) Priority() (p Priority) {
	if name, _ := m.Property(codec.PropertyPriority); p.UnmarshalText([]byte(name)) != nil {
		return PriorityNormal
	}
	return p
}

// checkPriority refuses a priority that the broker would not honor.
func (p *Producer) checkPriority(priority Priority) error {
	switch {
	case priority >= protocol.PriorityLevels:
		return invalid(protocol.OpSend, "invalid priority %d: must be PriorityHigh, PriorityNormal or PriorityLow",
			uint8(priority))
	case priority != PriorityNormal && !p.link.limits.Load().priorities:
		return &StatusError{Op: protocol.OpSend, Status: protocol.Unsupported, Message: "the broker is too old for priorities"}
	}
	return nil
}

// lacksPriorities reports whether a message was refused because its topic has no priorities.
func lacksPriorities(err error) bool {
	e, ok := errors.AsType[*StatusError](err)
	return ok && e.Status == protocol.Invalid && e.Message == protocol.SendNoPriorities.String()
}

// allProperties returns the properties that are sent for m. The broker reads its own properties only at the front and
// in their order. Properties may contain some too, if they were copied from a received message; a field overrides them.
func (m *Message) allProperties() []Property {
	all := append(m.ownProperties(), m.Properties...)
	slices.SortStableFunc(all, func(a, b Property) int { return codec.PropertyRank(a.Name) - codec.PropertyRank(b.Name) })
	return slices.CompactFunc(all, func(a, b Property) bool {
		return a.Name == b.Name && codec.PropertyRank(a.Name) < codec.PropertyRank("")
	})
}
