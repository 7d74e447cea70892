package client

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// What Delivery and SettleResult give where there is no limit.
const (
	UnlimitedRenewals               = math.MaxInt
	UnlimitedBudget   time.Duration = math.MaxInt64
)

// Delivery is one message under a lease of a session. The exported fields do not change; the methods may be
// called by any number of goroutines.
//
// In Consumer.RunAssigned there is no lease: Attempt and Failures count the calls of the handler since the consumer got
// the queue, Token is the claim of the queue, and Receipt, Checkpoint and what tells of the lease are empty.
type Delivery struct {
	StoredMessage

	Attempt int    // how many times the message was granted to the group, this time included
	Token   uint64 // the fencing token: strictly grows with each grant of the message. It fits an int64, but no float64
	Receipt []byte // names the lease

	// How earlier attempts ended.
	Failures, Expiries, SessionLosses int

	// Checkpoint is what an earlier holder left with SaveCheckpoint; empty: nothing.
	Checkpoint []byte

	session *Session
	job     *job  // of Consumer.Run; set before the handler gets it
	turn    *turn // of Consumer.RunAssigned, which gives no lease

	// Guarded by session.mu.
	deadline     time.Time     // but for what Session.standstill adds to it
	lease        time.Duration // the time that deadline was set from: the length of the lease, or of its newest renewal
	budget       time.Duration
	renewalsLeft int
	over         bool // settled, given back or known to be lost
	ordinal      uint32
	open         openChange
	changing     *changeRun // the call that changes the lease now
}

// String says in a log which message it is, and which attempt.
func (d *Delivery) String() string {
	return fmt.Sprintf("%v, attempt %d, token %d", &d.StoredMessage, d.Attempt, d.Token)
}

// Group is the group that the message was granted to.
func (d *Delivery) Group() string {
	if d.session == nil {
		return ""
	}
	return d.session.group
}

// Addr is the address of the broker that the message came from, as Dial got it.
func (d *Delivery) Addr() string {
	if d.session == nil {
		return ""
	}
	return d.session.client.link.addr
}

// Deadline is when the lease ends, by the local monotonic clock. It is counted from the moment the request
// was sent, so it lies before the broker's. Where the request waited at the broker (PopOptions.Await), it is counted
// from the newest moment that is known to lie before the answer, also when this process was stopped while the answer
// came: that is a heartbeat interval too early at most, or a tenth of a lease that is short beside that. It moves on
// while the broker is known to be down, since leases stand still then: see OutageRule. Zero: RunAssigned leases
// nothing.
func (d *Delivery) Deadline() time.Time {
	if d.turn != nil {
		return time.Time{}
	}
	d.session.mu.Lock()
	defer d.session.mu.Unlock()
	return d.deadline.Add(d.session.standstill())
}

// RenewalsLeft is how many times the lease may still be extended; UnlimitedRenewals: any number.
func (d *Delivery) RenewalsLeft() int {
	d.session.mu.Lock()
	defer d.session.mu.Unlock()
	return d.renewalsLeft
}

// Budget is by how much time the lease may still be extended in all; UnlimitedBudget: by any.
func (d *Delivery) Budget() time.Duration {
	d.session.mu.Lock()
	defer d.session.mu.Unlock()
	return d.budget
}

// Attempts tells how earlier attempts of the group at this message have ended: who had it, when, how, and the error.
// These are the last 16, the newest first, without those that were given back uncounted. It asks the broker: a
// handler needs it only where Failures, Expiries or SessionLosses are not zero. Errors are those of
// Client.ShowAttempts; in RunAssigned, where the broker knows of no attempts, ErrNotLeased.
func (d *Delivery) Attempts(ctx context.Context) ([]Attempt, error) {
	if d.turn != nil {
		return nil, notLeased(protocol.OpShowAttempts)
	}
	history, err := d.session.client.ShowAttempts(ctx, d.session.group, d.Topic, d.Queue, d.Offset)
	if err != nil {
		return nil, err
	}
	return history.Attempts, nil
}

// notLeased refuses to do with a message of an assigned queue what is for leases.
func notLeased(op protocol.Opcode) error {
	return &StatusError{Op: op, Status: protocol.NotLeased, Message: "the queue of the message belongs to the consumer: there is no lease"}
}

// forget notes that the session does not hold d any more, without the broker's being asked.
func (d *Delivery) forget() {
	d.session.mu.Lock()
	defer d.session.mu.Unlock()
	d.noLongerHeld()
}

// leaseTimes are the deadline and the length of the lease.
func (d *Delivery) leaseTimes() (deadline time.Time, length time.Duration) {
	d.session.mu.Lock()
	defer d.session.mu.Unlock()
	return d.deadline.Add(d.session.standstill()), d.lease
}

func renewals(n uint16) int {
	if n == protocol.UnlimitedRenewals {
		return UnlimitedRenewals
	}
	return int(n)
}

func budget(ms uint32) time.Duration {
	if ms == protocol.UnlimitedBudget {
		return UnlimitedBudget
	}
	return milliseconds(ms)
}

// noLongerHeld notes that the session no longer holds d. The caller holds session.mu.
func (d *Delivery) noLongerHeld() {
	if !d.over {
		d.over = true
		d.session.held--
		delete(d.session.notes, d)
	}
}
