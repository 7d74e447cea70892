package codec

import (
	"encoding/binary"
	"slices"
	"strconv"
)

// Message properties that the broker interprets. They take effect only if they are the first properties of the message
// and in this order, so that the broker need not search for them.
const (
	// PropertyStartWithin names the property that holds the start deadline of a message, as a decimal number of ms
	// after the message first became visible, or after its tick (see DueTick).
	PropertyStartWithin = "leasemq-start-within-ms"
	// PropertyInvisible names the property that holds the lease length of a message, as a decimal number of ms.
	PropertyInvisible = "leasemq-invisible-ms"
	// PropertyPriority names the property that holds the priority of a message: high, normal or low.
	PropertyPriority = "leasemq-priority"
	// PropertyProgram names the property that marks a schedule which workers declare for a task. Its value means nothing.
	PropertyProgram = "leasemq-program"
)

// PropertyRank returns the sort key that puts the broker's properties first and in their order.
func PropertyRank(name string) int {
	switch name {
	case PropertyStartWithin:
		return 0
	case PropertyInvisible:
		return 1
	case PropertyPriority:
		return 2
	}
	return 3
}

// Priority returns the value of PropertyPriority in a payload that has been checked, and whether the message has one.
func Priority(payload []byte) (name []byte, ok bool) {
	if payload[6]|payload[7] == 0 {
		return nil, false
	}
	at := firstProperty(payload)
	payload = payload[:at+int(binary.LittleEndian.Uint16(payload[6:]))] // the body may look like a property
	_, at = propertyAt(payload, at, PropertyStartWithin)
	_, at = propertyAt(payload, at, PropertyInvisible)
	name, next := propertyAt(payload, at, PropertyPriority)
	return name, next != at
}

// Program returns the value of PropertyProgram in a payload, or an empty string. Unlike Priority, it allocates.
func Program(payload []byte) string {
	var v View
	if v.Parse(payload) == nil {
		for _, p := range v.Message().Properties {
			if p.Name == PropertyProgram {
				return p.Value
			}
		}
	}
	return ""
}

// WithProgram returns a payload whose last property is PropertyProgram, with the value that this version gives it.
func WithProgram(payload []byte) ([]byte, error) {
	var v View
	if err := v.Parse(payload); err != nil {
		return nil, err
	}
	m := v.Message()
	m.Properties = slices.DeleteFunc(m.Properties, func(p Property) bool { return p.Name == PropertyProgram })
	m.Properties = append(m.Properties, Property{Name: PropertyProgram, Value: "task"})
	return m.Append(nil)
}

// StartWithin returns the value of PropertyStartWithin in a validated payload, or 0 if the message has no start
// deadline.
func StartWithin(payload []byte) (ms int64) {
	if payload[6]|payload[7] == 0 { // no properties
		return 0
	}
	ms, _ = propertyMs(payload, firstProperty(payload), PropertyStartWithin)
	return ms
}

// Invisible returns the value of PropertyInvisible in a validated payload, or 0 if the message requests no lease
// length.
func Invisible(payload []byte) (ms int64) {
	if payload[6]|payload[7] == 0 {
		return 0
	}
	_, at := propertyMs(payload, firstProperty(payload), PropertyStartWithin)
	ms, _ = propertyMs(payload, at, PropertyInvisible)
	return ms
}

// firstProperty returns the offset in payload at which the properties begin.
func firstProperty(payload []byte) int {
	at := messageFixedBytes + int(payload[2]) + int(payload[3]) + int(payload[4]) + int(payload[5])
	if payload[1]&flagDeliverAt != 0 {
		at += 8
	}
	if payload[1]&flagProducer != 0 {
		at += 16
	}
	return at
}

// propertyAt returns the value of the property at offset at in payload, if the property has the given name. next is the
// offset after that property, or at if the name differs.
func propertyAt(payload []byte, at int, name string) (value []byte, next int) {
	head := at + 3 + len(name)
	if len(payload) < head || payload[at] != byte(len(name)) || string(payload[at+3:head]) != name {
		return nil, at
	}
	next = min(head+int(binary.LittleEndian.Uint16(payload[at+1:])), len(payload))
	return payload[head:next], next
}

// propertyMs is propertyAt for a number of milliseconds. A missing or invalid number is 0.
func propertyMs(payload []byte, at int, name string) (ms int64, next int) {
	value, next := propertyAt(payload, at, name)
	if len(value) == 0 {
		return 0, next
	}
	ms, err := strconv.ParseInt(string(value), 10, 64)
	if err != nil || ms < 0 {
		return 0, next
	}
	return ms, next
}
