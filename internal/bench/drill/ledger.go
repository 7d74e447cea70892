package drill

import (
	"sync"
	"sync/atomic"
)

// Ledger checks a broker's delivery guarantees for one group. Each message has a number, under which the caller records
// its events: acknowledged (the send was confirmed), delivered under a fencing token, and acked (the ack was
// confirmed). Once the group is drained, Verdict reports the violations.
//
// The rules are:
//
//   - An acknowledged message must be acked in the end. If the answer to its send was lost, it may or may not exist.
//   - After a confirmed ack with token t, no delivery may have a token above t. A delivery with a lower token is valid:
//     it was granted earlier and only recorded late. So the order in which goroutines record events does not matter.
//   - No message may be delivered twice under one token.
//   - An ack without an answer may or may not have taken effect. It did if no delivery has a higher token.
//   - A refused message must never be delivered.
//   - A message that ended without an ack, as recorded in Endings, is not lost.
//
// A Ledger is safe for concurrent use.
type Ledger struct {
	Endings Endings

	mu      sync.Mutex
	entries []ledgerEntry

	// Running totals, for progress; read without the lock.
	delivered, acked     atomic.Uint64
	damaged, refusedAcks atomic.Uint64
}

type ledgerEntry struct {
	outcome    sendOutcome
	twice      bool // delivered twice under one token
	deliveries uint16
	newest     uint64 // the highest token of a delivery
	acked      uint64 // the lowest token of a confirmed ack, or 0
	unanswered uint64 // the highest token of an unanswered ack, or 0
}

type sendOutcome uint8

const (
	outcomeUnknown sendOutcome = iota
	outcomeAcknowledged
	outcomeRefused
)

// Reserve assigns consecutive numbers to n new messages and returns the first. Their outcome is unknown until
// Acknowledged or Refused is called.
func (l *Ledger) Reserve(n int) (first uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	first = uint64(len(l.entries))
	l.entries = append(l.entries, make([]ledgerEntry, n)...)
	return first
}

// reserved returns how many messages have been given a number, whatever the outcome of their sends.
func (l *Ledger) reserved() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.entries)
}

// Acknowledged records that the broker confirmed the send of a message.
func (l *Ledger) Acknowledged(number uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries[number].outcome = outcomeAcknowledged
}

// Refused records that the broker did not store a message.
func (l *Ledger) Refused(number uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries[number].outcome = outcomeRefused
}

// Delivered records a delivery under a token, and reports whether it is the message's first.
func (l *Ledger) Delivered(number, token uint64) (first bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if number >= uint64(len(l.entries)) {
		l.damaged.Add(1)
		return false
	}
	e := &l.entries[number]
	switch {
	case e.deliveries == 0 || token > e.newest:
		e.newest = token
	case token == e.newest:
		e.twice = true
	}
	if e.deliveries < 1<<16-1 {
		e.deliveries++
	}
	if first = e.deliveries == 1; first {
		l.delivered.Add(1)
	}
	return first
}

// Damaged records the delivery of a message that was never sent.
func (l *Ledger) Damaged() { l.damaged.Add(1) }

// Acked records that the broker confirmed the ack of the delivery with this token.
func (l *Ledger) Acked(number, token uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if number >= uint64(len(l.entries)) {
		return // counted as damaged when it was delivered
	}
	e := &l.entries[number]
	if e.acked == 0 {
		e.acked = token
		l.acked.Add(1)
	}
	e.acked = min(e.acked, token)
}

// AckUnknown records that the ack of the delivery with this token got no answer.
func (l *Ledger) AckUnknown(number, token uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if number < uint64(len(l.entries)) {
		e := &l.entries[number]
		e.unanswered = max(e.unanswered, token)
	}
}

// AckRefused counts a refused ack. The message must be delivered again, unless another consumer has acked it.
func (l *Ledger) AckRefused() { l.refusedAcks.Add(1) }

// Verdict is the result of a Ledger. Broken checks the counts that must be zero.
type Verdict struct {
	Acknowledged uint64 `json:"acknowledged"` // messages whose send was confirmed
	Unknown      uint64 `json:"unknown"`      // messages whose send got no answer
	UnknownKept  uint64 `json:"unknown_kept"` // those of Unknown that were stored
	Refused      uint64 `json:"refused"`
	Delivered    uint64 `json:"delivered"`                    // messages delivered at least once
	Again        uint64 `json:"delivered_again"`              // redeliveries before an ack
	Acked        uint64 `json:"acked"`                        // messages whose ack was confirmed
	RefusedAcks  uint64 `json:"acks_refused"`                 // acks that came too late
	UnknownAcks  uint64 `json:"acks_unknown,omitempty"`       // messages with an unanswered ack
	UnknownTaken uint64 `json:"acks_unknown_taken,omitempty"` // those of UnknownAcks that this ack finished
	Lost         uint64 `json:"lost"`                         // acknowledged but never finished
	AfterAck     uint64 `json:"redelivered_acked"`            // delivered again after a confirmed ack
	TwiceGranted uint64 `json:"same_token_twice"`             // delivered twice under one fencing token
	Phantoms     uint64 `json:"refused_delivered"`            // delivered although the send was refused
	Damaged      uint64 `json:"damaged"`                      // deliveries of messages that were never sent
}

// Broken reports whether the broker has violated a guarantee.
func (v *Verdict) Broken() bool {
	return v.Lost+v.AfterAck+v.TwiceGranted+v.Phantoms+v.Damaged > 0
}

// Verdict returns the result. Call it once the group is drained, because an acknowledged message that is not finished
// counts as lost.
func (l *Ledger) Verdict() Verdict {
	l.mu.Lock()
	defer l.mu.Unlock()
	v := Verdict{Damaged: l.damaged.Load(), RefusedAcks: l.refusedAcks.Load()}
	for i := range l.entries {
		e := &l.entries[i]
		over, perhaps := l.Endings.judge(uint64(i), e.acked != 0)
		v.add(e, over, over || perhaps)
	}
	return v
}

// add counts one message. over means that it ended without an ack, and perhaps that it did or may have.
func (v *Verdict) add(e *ledgerEntry, over, perhaps bool) {
	came := e.deliveries > 0
	switch e.outcome {
	case outcomeAcknowledged:
		v.Acknowledged++
		if e.acked == 0 && !e.settledUnknown() && !perhaps {
			v.Lost++
		}
	case outcomeUnknown:
		v.Unknown++
		if came {
			v.UnknownKept++
		}
	case outcomeRefused:
		v.Refused++
		if came {
			v.Phantoms++
		}
	}
	if e.acked != 0 {
		v.Acked++
	}
	if !came {
		return
	}
	if e.unanswered != 0 {
		v.UnknownAcks++
	}
	if e.settledUnknown() && !over {
		v.UnknownTaken++
	}
	v.Delivered++
	again := uint64(e.deliveries - 1)
	if e.twice {
		v.TwiceGranted++
	}
	if e.acked != 0 && e.newest > e.acked {
		v.AfterAck++
		again--
	}
	v.Again += again
}

// settledUnknown reports whether the message was finished by an ack that got no answer: no ack was confirmed, and no
// later delivery followed.
func (e *ledgerEntry) settledUnknown() bool {
	return e.acked == 0 && e.unanswered != 0 && e.newest <= e.unanswered
}
