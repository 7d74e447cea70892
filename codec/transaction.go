package codec

import "slices"

// The RocketMQ gateway stores the message of an open transaction with the longest delay, and commits it by making it
// due. Such a message has one of these properties.
const (
	// PropertyTransaction names the property that holds the client id of a transaction's sender.
	PropertyTransaction = "leasemq-rmq-transaction"
	// PropertyProducers names the property that holds the producer group of a transaction.
	PropertyProducers = "leasemq-rmq-producers"
)

// LatestCommitMs is the longest time from the send of a transaction to its commit. It is below the delay of an open
// transaction, and below that of a deferred rollback.
const LatestCommitMs = 364 * 24 * 60 * 60 * 1000

// IsUncommitted reports whether a verified MESSAGE, COPY or DELAYED record holds the message of a transaction that was
// never committed. payload is the part of the record that its sender has encoded.
func IsUncommitted(record, payload []byte) bool {
	delayMs, calendar, delayed := DeliverAt(payload) // in a COPY, NoteDue has made this the actual delay
	if !delayed || calendar || delayMs <= LatestCommitMs {
		return false
	}
	if h := ParseHeader(record); h.Type == TypeDelayed {
		if p := ParseDelayedPlace(record[HeaderBytes:]); p.Kind == DelayCalendar || p.DueMs-h.Born() <= LatestCommitMs {
			return false
		}
	}
	var v View
	return v.Parse(payload) == nil && slices.ContainsFunc(v.Message().Properties, func(p Property) bool {
		return p.Name == PropertyTransaction || p.Name == PropertyProducers
	})
}
