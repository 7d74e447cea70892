package drill

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
)

// Regrants checks that a broker delivers a message to a group again only after the previous lease has ended. The caller
// records every delivery, and what the consumer did with it.
//
// The deliveries of a message are sorted by token, which is the order in which the broker granted them. A redelivery is
// valid if one of these holds for the delivery before it:
//
//  1. Expired: its lease may have run out. A lease lasts at least the requested time from the start of the pop, so an
//     earlier redelivery is a violation. The lease clock stops while the broker is down, so a restart ends no lease and
//     only makes this rule more lenient than the broker.
//  2. Released: its consumer had begun to release it, whether or not the broker answered.
//  3. Session ended: its consumer had begun to close the session.
//  4. Lost in a kill: it was the message's first attempt, granted by an earlier run of the broker. The answer to a pop
//     that has only first attempts may leave before its records are written. No other answer may. So this cause does
//     not apply if the same run confirmed an ack that began after the delivery arrived: the log had the grant by then.
//
// Nothing else ends a lease. An unanswered ack is not a cause, because it either finished the message or left the lease
// in place.
//
// Regrants checks two more rules. A pop that began after a delivery arrived never returns that message with the same or
// a lower token. And one body is never delivered under two message IDs.
//
// Times are offsets from any common origin on the monotonic clock. Regrants is safe for concurrent use, and events may
// be recorded in any order.
type Regrants struct {
	mu       sync.Mutex
	newest   []uint32   // by message number: the last recorded delivery, as index+1 in list
	list     []delivery // all recorded deliveries
	left     map[uint32]time.Duration
	sessions uint32
	vouched  map[uint32]time.Duration // by epoch: when the latest confirmed ack began
}

// DeliveryNote is what a consumer knows of a delivery.
type DeliveryNote struct {
	Number  uint64 // the message's number in the Ledger
	ID      client.MessageID
	Token   uint64
	Attempt int
	Session uint32        // the number from NewSession
	Called  time.Duration // the time just before the pop was called
	Arrived time.Duration // the time just after the pop returned
	Lease   time.Duration // the lease length that the pop requested
}

// delivery is the compact form of a DeliveryNote, because a run stores millions.
type delivery struct {
	token           uint64
	id              client.MessageID
	called, arrived time.Duration
	released        time.Duration // when its release began, or 0
	lease           time.Duration
	session         uint32
	before          uint32 // the message's previously recorded delivery, as index+1, or 0
	attempt         uint32
}

// epoch returns the run of the broker that granted the delivery.
func (d *delivery) epoch() uint32 { return EpochOf(d.token) }

// EpochOf returns the epoch of a token, which identifies the run of the broker that issued it.
func EpochOf(token uint64) uint32 { return uint32(token >> 32) }

// NewSession returns the number for a new session.
func (r *Regrants) NewSession() uint32 {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sessions++
	return r.sessions
}

// Leaving records that a consumer is about to end its session.
func (r *Regrants) Leaving(session uint32, at time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.left == nil {
		r.left = map[uint32]time.Duration{}
	}
	r.left[session] = at
}

// Delivered records a delivery and returns its handle for Releasing.
func (r *Regrants) Delivered(n DeliveryNote) (name uint32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for uint64(len(r.newest)) <= n.Number {
		r.newest = append(r.newest, 0)
	}
	r.list = append(r.list, delivery{
		token: n.Token, id: n.ID, called: n.Called, arrived: n.Arrived, lease: n.Lease,
		session: n.Session, before: r.newest[n.Number], attempt: uint32(n.Attempt),
	})
	name = uint32(len(r.list))
	r.newest[n.Number] = name
	return name
}

// Releasing records that a consumer is about to release a delivery.
func (r *Regrants) Releasing(name uint32, at time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.list[name-1].released = at
}

// Vouched records a confirmed ack that began at called. The broker must have had this epoch for the whole call.
func (r *Regrants) Vouched(epoch uint32, called time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.vouched == nil {
		r.vouched = map[uint32]time.Duration{}
	}
	r.vouched[epoch] = max(r.vouched[epoch], called)
}

// RegrantVerdict is the result of Regrants. Broken checks the counts that must be zero.
type RegrantVerdict struct {
	Deliveries   uint64   `json:"deliveries"`
	AfterExpiry  uint64   `json:"again_after_expiry"` // this and the next fields count redeliveries by cause
	AfterRelease uint64   `json:"again_after_release"`
	AfterSession uint64   `json:"again_after_session_end"`
	AfterKill    uint64   `json:"again_after_lost_first_grant"`
	WithoutCause uint64   `json:"again_without_cause"`
	StaleTokens  uint64   `json:"stale_tokens"`
	StoredTwice  uint64   `json:"stored_twice"`
	Examples     []string `json:"examples,omitempty"` // examples of violations
}

// Broken reports whether the broker has violated a guarantee.
func (v *RegrantVerdict) Broken() bool { return v.WithoutCause+v.StaleTokens+v.StoredTwice > 0 }

const mostExamples = 10

func (v *RegrantVerdict) example(format string, args ...any) {
	if len(v.Examples) < mostExamples {
		v.Examples = append(v.Examples, fmt.Sprintf(format, args...))
	}
}

// Verdict checks all recorded deliveries and returns the result.
func (r *Regrants) Verdict() RegrantVerdict {
	r.mu.Lock()
	defer r.mu.Unlock()
	v := RegrantVerdict{Deliveries: uint64(len(r.list))}
	var of []*delivery
	for number, name := range r.newest {
		if name == 0 || r.list[name-1].before == 0 {
			continue
		}
		of = of[:0]
		for ; name != 0; name = r.list[name-1].before {
			of = append(of, &r.list[name-1])
		}
		r.judge(&v, uint64(number), of)
	}
	return v
}

// judge checks the deliveries of one message.
func (r *Regrants) judge(v *RegrantVerdict, number uint64, of []*delivery) {
	slices.SortFunc(of, func(a, b *delivery) int {
		return cmp.Or(cmp.Compare(a.token, b.token), cmp.Compare(a.arrived, b.arrived))
	})
	for i, d := range of {
		if slices.ContainsFunc(of[i+1:], func(e *delivery) bool { return e.arrived <= d.called }) ||
			i > 0 && of[i-1].token == d.token {
			v.StaleTokens++
			v.example("message %d: token %d after a higher one, or twice", number, d.token)
		}
		if d.id != of[0].id {
			v.StoredTwice++
			v.example("message %d: delivered as %v and as %v", number, of[0].id, d.id)
		}
	}
	for i, d := range of[1:] {
		before := of[i]
		switch {
		case before.released != 0 && before.released <= d.arrived:
			v.AfterRelease++
		case r.hadLeft(before.session, d.arrived):
			v.AfterSession++
		case d.arrived >= before.called+before.lease:
			v.AfterExpiry++
		case before.attempt == 1 && before.epoch() < d.epoch() && r.vouched[before.epoch()] < before.arrived:
			v.AfterKill++
		default:
			v.WithoutCause++
			v.example("message %d: token %d (attempt %d) arrived at %v under a lease of %v; token %d (attempt %d) came at %v",
				number, before.token, before.attempt, before.arrived, before.lease, d.token, d.attempt, d.arrived)
		}
	}
}

func (r *Regrants) hadLeft(session uint32, at time.Duration) bool {
	left, ok := r.left[session]
	return ok && left <= at
}
