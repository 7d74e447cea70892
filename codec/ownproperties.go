package codec

import (
	"encoding/binary"
	"strconv"
)

// Properties by which a message says something to the broker. They count only as the first ones, in this order, so that
// looking for them costs nothing.
const (
	// PropertyStartWithin names the property by which a message says for how long it is worth starting: a decimal number
	// of ms, counted from when it became visible first.
	PropertyStartWithin = "leasemq-start-within-ms"
	// PropertyInvisible names the property by which a message says how long its leases are: a decimal number of ms.
	PropertyInvisible = "leasemq-invisible-ms"
)

// StartWithin is for how many ms the message in a payload, which has been checked, is worth starting; 0: always.
func StartWithin(payload []byte) (ms int64) {
	if payload[6]|payload[7] == 0 { // no properties
		return 0
	}
	ms, _ = propertyMs(payload, firstProperty(payload), PropertyStartWithin)
	return ms
}

// Invisible is how many ms the leases of the message in a payload, which has been checked, are long; 0: it does not say.
func Invisible(payload []byte) (ms int64) {
	if payload[6]|payload[7] == 0 {
		return 0
	}
	_, at := propertyMs(payload, firstProperty(payload), PropertyStartWithin)
	ms, _ = propertyMs(payload, at, PropertyInvisible)
	return ms
}

// firstProperty is where in a payload its properties begin.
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

// propertyMs reads the property at a place in a payload, if it has that name: 0 is no time. next is what lies behind it,
// or the same place.
func propertyMs(payload []byte, at int, name string) (ms int64, next int) {
	head := at + 3 + len(name)
	if len(payload) < head || payload[at] != byte(len(name)) || string(payload[at+3:head]) != name {
		return 0, at
	}
	next = min(head+int(binary.LittleEndian.Uint16(payload[at+1:])), len(payload))
	ms, err := strconv.ParseInt(string(payload[head:next]), 10, 64)
	if err != nil || ms < 0 {
		return 0, next
	}
	return ms, next
}
