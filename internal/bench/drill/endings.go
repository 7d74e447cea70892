package drill

import (
	"encoding/binary"
	"fmt"
	"sync"
	"time"
)

// Endings checks the messages that a group finishes without an ack: dead letters, and dropped or cancelled messages. In
// the end, each message must be in exactly one of the states done, dead, dropped and cancelled.
//
// Times are offsets on the monotonic clock, as in Regrants. If a request to end a message got no answer, both outcomes
// are accepted. Endings is safe for concurrent use. A Ledger's lock is acquired before that of its Endings.
type Endings struct {
	mu      sync.Mutex
	of      map[uint64]*ending // by message number
	verdict EndingVerdict
}

type ending struct {
	how    endedHow
	at     time.Duration // when the broker reported the ending
	unsure bool          // a request to drop or cancel it got no answer
	dead   uint64        // the token of its latest death
	found  time.Duration // when that death was first listed
	saved  uint64        // the token of the latest delivery that saved a checkpoint
}

type endedHow uint8

const (
	notEnded endedHow = iota
	endedDead
	endedDropped
	endedCancelled
)

// EndingVerdict is the result of Endings. Broken checks the counts that must be zero.
type EndingVerdict struct {
	Died        uint64 `json:"died"` // deaths found in the list of dead letters
	Retried     uint64 `json:"retried"`
	Dropped     uint64 `json:"dropped"`
	Cancelled   uint64 `json:"cancelled"`
	Left        uint64 `json:"dead_in_the_end"`
	Unanswered  uint64 `json:"unanswered"` // retries, drops and cancels with an unknown outcome
	Checkpoints uint64 `json:"checkpoints"`

	Back            uint64   `json:"delivered_after_their_end"`
	TwoPlaces       uint64   `json:"in_two_places"`
	Unexplained     uint64   `json:"dead_without_a_cause"` // or with another message's error
	CheckpointsLost uint64   `json:"checkpoints_lost"`     // or replaced by another message's
	Examples        []string `json:"ending_examples,omitempty"`
}

// Broken reports whether the broker has violated a guarantee.
func (v *EndingVerdict) Broken() bool {
	return v.Back+v.TwoPlaces+v.Unexplained+v.CheckpointsLost > 0
}

func (v *EndingVerdict) example(format string, args ...any) {
	if len(v.Examples) < mostExamples {
		v.Examples = append(v.Examples, fmt.Sprintf(format, args...))
	}
}

// entry returns the record of a message, and creates it if needed. The caller must hold e.mu.
func (e *Endings) entry(number uint64) *ending {
	if e.of == nil {
		e.of = map[uint64]*ending{}
	}
	x := e.of[number]
	if x == nil {
		x = &ending{}
		e.of[number] = x
	}
	return x
}

// Delivered records a delivery by a pop that started at called. It checks that the message had not ended by then, and
// that checkpoint is not older than the last one saved.
func (e *Endings) Delivered(number, token uint64, called time.Duration, checkpoint []byte) {
	e.mu.Lock()
	defer e.mu.Unlock()
	x := e.of[number]
	if x == nil {
		return
	}
	if x.how != notEnded && x.at <= called {
		e.verdict.Back++
		e.verdict.example("message %d: delivered with token %d by a pop at %v; since %v it was %v", number, token, called, x.at, x.how)
	}
	if x.saved == 0 || x.saved >= token {
		return
	}
	if of, by := parseCheckpoint(checkpoint); of != number || by < x.saved {
		e.verdict.CheckpointsLost++
		e.verdict.example("message %d: the checkpoint of token %d is gone, token %d got that of message %d, token %d", number, x.saved, token, of, by)
	}
}

// appendCheckpoint returns the checkpoint for a delivery, which consists of the message's number and the token.
func appendCheckpoint(number, token uint64) []byte {
	return binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, number), token)
}

func parseCheckpoint(b []byte) (number, token uint64) {
	if len(b) != 16 {
		return ^uint64(0), 0
	}
	return binary.LittleEndian.Uint64(b), binary.LittleEndian.Uint64(b[8:])
}

// Saved records that the broker confirmed the checkpoint of the delivery with this token.
func (e *Endings) Saved(number, token uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	x := e.entry(number)
	x.saved = max(x.saved, token)
	e.verdict.Checkpoints++
}

// Dead records that a request, which ran from called to answered, listed the message as a dead letter. It returns how
// long this death has been known.
func (e *Endings) Dead(number, token uint64, called, answered time.Duration) time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	x := e.entry(number)
	if (x.how == endedDropped || x.how == endedCancelled) && x.at <= called {
		e.verdict.TwoPlaces++
		e.verdict.example("message %d: a dead letter with token %d at %v; since %v it was %v", number, token, called, x.at, x.how)
	}
	if x.dead != token {
		x.dead, x.found = token, answered
		e.verdict.Died++
	}
	if x.how != endedDead {
		x.how, x.at = endedDead, answered
	}
	return answered - x.found
}

// Unexplained records a dead letter that has no valid cause, or that has the error of another message.
func (e *Endings) Unexplained(number uint64, why string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.verdict.Unexplained++
	e.verdict.example("message %d: a dead letter, but %s", number, why)
}

// Retrying records that a dead letter is about to be retried, so that it may be delivered again.
func (e *Endings) Retrying(number uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.entry(number).how = notEnded
}

// Retried counts a retry that the broker confirmed.
func (e *Endings) Retried() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.verdict.Retried++
}

// ended records that the broker confirmed, at the given time, that it dropped or cancelled the message.
func (e *Endings) ended(number uint64, how endedHow, at time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	x := e.entry(number)
	x.how, x.at = how, at
	if how == endedDropped {
		e.verdict.Dropped++
	} else {
		e.verdict.Cancelled++
	}
}

// unanswered records that a request to retry, drop or cancel the message got no answer. over is set for a drop or a
// cancel, which may have ended the message.
func (e *Endings) unanswered(number uint64, over bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	x := e.entry(number)
	x.how = notEnded
	x.unsure = x.unsure || over
	e.verdict.Unanswered++
}

// forgetDead forgets which messages are dead letters, so that a final listing can record those that still are.
func (e *Endings) forgetDead() {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, x := range e.of {
		if x.how == endedDead {
			x.how = notEnded
		}
	}
}

// judge reports at the end whether a message ended without an ack (over), or may have (perhaps). acked says whether an
// ack was confirmed; an acked message that also ended otherwise is a violation.
func (e *Endings) judge(number uint64, acked bool) (over, perhaps bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	x := e.of[number]
	if x == nil {
		return false, false
	}
	if over = x.how != notEnded; over && acked {
		e.verdict.TwoPlaces++
		e.verdict.example("message %d: acked, and %v", number, x.how)
	}
	if x.how == endedDead {
		e.verdict.Left++
	}
	return over, x.unsure
}

// Verdict returns the result. Call it after Ledger.Verdict, which completes the counts.
func (e *Endings) Verdict() EndingVerdict {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.verdict
}

func (h endedHow) String() string {
	return [...]string{"not over", "a dead letter", "dropped", "cancelled"}[h]
}
