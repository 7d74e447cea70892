package bench

import (
	"math"
	"sync/atomic"
)

// loadLedger tracks the messages of a load by number. It frees a block of messages once all of them are acked, so its
// size follows the backlog rather than the length of the run. It is safe for concurrent use.
type loadLedger struct{ blocks []atomic.Pointer[loadBlock] }

const loadBlockMessages = 1 << 14

type loadBlock struct {
	consumers [loadBlockMessages]atomic.Uint32 // the consumer that handled it last, counted from 1; 0 for none
	acked     [loadBlockMessages]atomic.Bool
	numAcked  atomic.Int32
}

// freedBlock stands for a block whose messages are all acked. Their last consumer is unknownConsumer.
var freedBlock = new(loadBlock)

const unknownConsumer = math.MaxUint32

func newLoadLedger(messages int) loadLedger {
	return loadLedger{make([]atomic.Pointer[loadBlock], messages/loadBlockMessages+1)}
}

func (l loadLedger) blockOf(number uint64) *loadBlock {
	slot := &l.blocks[number/loadBlockMessages]
	if slot.Load() == nil {
		slot.CompareAndSwap(nil, new(loadBlock))
	}
	return slot.Load()
}

// start records that a consumer handles a message, and returns the consumer that did so before, or 0.
func (l loadLedger) start(number uint64, consumer uint32) (previous uint32) {
	b := l.blockOf(number)
	if b == freedBlock {
		return unknownConsumer
	}
	return b.consumers[number%loadBlockMessages].Swap(consumer)
}

// ack records an ack, and reports whether it is the message's first.
func (l loadLedger) ack(number uint64) (first bool) {
	b := l.blockOf(number)
	if b == freedBlock || b.acked[number%loadBlockMessages].Swap(true) {
		return false
	}
	if b.numAcked.Add(1) == loadBlockMessages {
		l.blocks[number/loadBlockMessages].Store(freedBlock)
	}
	return true
}
