package client

import (
	"crypto/sha256"
	"encoding/binary"

	"github.com/leasemq/leasemq/protocol"
)

// checkReplace validates a message with Replace.
func (p *Producer) checkReplace(m *Message) error {
	switch {
	case m.UniqueKey == "":
		return invalid(protocol.OpSend, "a message needs a unique key to replace a job")
	case !p.link.limits.Load().replace:
		return &StatusError{Op: protocol.OpSend, Status: protocol.Unsupported, Message: "the broker is too old to replace a job"}
	}
	return nil
}

// producerID returns the id under which a new producer numbers its messages. All releases must derive the same id from
// an IdempotencyKey.
func (o *ProducerOptions) producerID() uint64 {
	if o.IdempotencyKey == "" {
		return newProducerID()
	}
	sum := sha256.Sum256([]byte(o.IdempotencyKey))
	return max(binary.LittleEndian.Uint64(sum[:]), 1)
}
