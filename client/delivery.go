package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// Delivery and SettleResult report these values if there is no limit.
const (
	UnlimitedRenewals               = math.MaxInt
	UnlimitedBudget   time.Duration = math.MaxInt64
)

// Delivery is a message that is leased to a session. Its exported fields never change, and its methods are safe for
// concurrent use.
//
// In Consumer.RunAssigned there is no lease. Attempt and Failures then count the handler's calls since the consumer got
// the queue, Token is the queue's claim, and Receipt, Checkpoint and the lease times are zero.
//
// To test a handler, get a Delivery from the package clienttest. The methods of a literal Delivery also work. It has an
// empty body, and a lease that never ends.
type Delivery struct {
	deliveryDoor
	StoredMessage

	Attempt int    // number of deliveries to the group, including this one
	Token   uint64 // fencing token, higher for each new lease; fits an int64, but not a float64
	Receipt []byte // identifies the lease in acks and changes

	// Failures, Expiries and SessionLosses count the earlier attempts by how they ended.
	Failures, Expiries, SessionLosses int

	// Checkpoint is the data that an earlier attempt stored with SaveCheckpoint, if any.
	Checkpoint []byte

	// HasSteps says that an earlier attempt has saved steps, so code without steps must not run the job.
	HasSteps    bool
	stepSupport clienthook.StepSupport

	session *Session
	run     *consumerRun          // set by Consumer.Run before the handler gets the message
	job     *job                  // guarded by run.mu; nil once the message is done and its job was recycled
	shared  *sharedBatch          // the memory of this delivery; nil without ConsumerOptions.ReuseMemory
	turn    *turn                 // set by Consumer.RunAssigned, where there is no lease
	reply   atomic.Pointer[reply] // nil until the handler has a result or output
	offline *offlineLease         // set by clienttest, where there is no session

	maxFailures atomic.Int32 // the argument of LimitRetries plus one, or 0
	hasNewStep  atomic.Bool  // Failures no longer counts

	// Guarded by session.mu.
	stored   *storedTerms // nil if there is no lease; use readTerms and editTerms
	over     bool         // the lease was acked, released or lost
	ordinal  uint32
	open     *openChange // the change whose outcome is unknown, or nil
	changing *changeRun  // the call that is changing the lease, or nil
}

// storedTerms are the terms of a lease as a Delivery keeps them. Their deadline does not include the time for which the
// lease clock has been stopped; see Delivery.end. Consecutive deliveries of a pop that have equal terms share one
// value, which must not change after the pop has returned.
type storedTerms struct {
	leaseTerms
	stoppedBefore time.Duration // leaseClock.stoppedAtMost at the time from which deadline is counted
}

// noTerms are the terms of a delivery without a lease.
var noTerms storedTerms

// readTerms returns the terms of d, which the caller must not change. The caller holds session.mu.
func (d *Delivery) readTerms() *storedTerms {
	if d.stored == nil {
		return &noTerms
	}
	return d.stored
}

// editTerms gives d its own copy of its terms, and returns that copy. The caller holds session.mu.
func (d *Delivery) editTerms() *storedTerms {
	d.stored = new(*d.readTerms())
	return d.stored
}

// String describes the message and the attempt, for logging.
func (d *Delivery) String() string {
	return fmt.Sprintf("%v, attempt %d, token %d", &d.StoredMessage, d.Attempt, d.Token)
}

// Group returns the group to which the message was delivered.
func (d *Delivery) Group() string {
	if d.session == nil {
		return d.offline.groupName()
	}
	return d.session.group
}

// Addr returns the broker address that was passed to Dial.
func (d *Delivery) Addr() string {
	if d.session == nil {
		return ""
	}
	return d.session.client.link.addr
}

// Deadline returns the end of the lease by the local monotonic clock. It errs on the early side, because it is counted
// from when the request was sent. If the pop waited at the broker (PopOptions.Await), the deadline is counted from the
// latest moment that is known to precede the answer. It is then early by at most one heartbeat interval, or by a tenth
// of a very short lease.
//
// Leases do not run while the broker is down or its commits stall. The deadline therefore advances while the broker is
// known to be down (see OutageRule), and with each heartbeat that reports a stall. In RunAssigned, Deadline returns the
// zero time.
func (d *Delivery) Deadline() time.Time {
	if d.turn != nil {
		return time.Time{}
	}
	if d.session == nil {
		return offlineDeadline()
	}
	d.session.mu.Lock()
	defer d.session.mu.Unlock()
	return d.end()
}

// end is Deadline for a caller that holds session.mu.
func (d *Delivery) end() time.Time {
	t := d.readTerms()
	return t.deadline.Add(d.session.downtime() + d.session.clock.stoppedSince(t.stoppedBefore))
}

// RenewalsLeft returns how many more times the lease can be extended, or UnlimitedRenewals.
func (d *Delivery) RenewalsLeft() int {
	if d.session == nil {
		return UnlimitedRenewals
	}
	d.session.mu.Lock()
	defer d.session.mu.Unlock()
	return d.readTerms().renewalsLeft
}

// Budget returns the total time by which the lease can still be extended, or UnlimitedBudget.
func (d *Delivery) Budget() time.Duration {
	if d.session == nil {
		return UnlimitedBudget
	}
	d.session.mu.Lock()
	defer d.session.mu.Unlock()
	return d.readTerms().budget
}

// Attempts returns the consumer, time, ending and error of the group's last 16 attempts at this message, newest first.
// Releases that were not counted are omitted. Attempts asks the broker, so call it only if Failures, Expiries or
// SessionLosses is nonzero.
//
// Errors: those of Client.ShowAttempts; ErrNotLeased in RunAssigned.
func (d *Delivery) Attempts(ctx context.Context) ([]Attempt, error) {
	if d.turn != nil {
		return nil, notLeased(protocol.OpShowAttempts)
	}
	if d.session == nil {
		return d.offline.attempts(), nil
	}
	history, err := d.session.client.ShowAttempts(ctx, d.session.group, d.Topic, d.Queue, d.Offset)
	if err != nil {
		return nil, err
	}
	return history.Attempts, nil
}

// notLeased returns the error for a lease operation on a message of an assigned queue.
func notLeased(op protocol.Opcode) error {
	return &StatusError{Op: Op(op), Status: StatusNotLeased, Message: "messages of an assigned group have no lease"}
}

// forget records that the session no longer holds d, without informing the broker.
func (d *Delivery) forget() {
	d.session.mu.Lock()
	defer d.session.mu.Unlock()
	d.noLongerHeld()
}

// leaseTimes returns the deadline and the length of the lease.
func (d *Delivery) leaseTimes() (deadline time.Time, length time.Duration) {
	d.session.mu.Lock()
	defer d.session.mu.Unlock()
	return d.end(), d.readTerms().length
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
		d.session.numLeases--
		delete(d.session.notes, d)
		delete(d.session.outputs.streams, d)
	}
}

// IsLastAttempt reports whether the message becomes a dead letter if this attempt fails, because of LimitRetries or the
// group's limit on failures. A message can also end after an attempt that is not its last, for example if it is rejected
// or its lease expires too often.
//
// The group's limit comes from the broker, and is cached for a minute, or for a second if the message has failed
// before. A call can therefore wait for the broker, for at most a second. If the user lacks the right to look at the
// group, only LimitRetries counts. The same holds in RunAssigned.
//
// While the functions of steps are running, IsLastAttempt reports whether this is the last try of all of them.
func (d *Delivery) IsLastAttempt() bool {
	if isLast, ok := d.isLastTry(); ok {
		return isLast
	}
	return d.noRetriesLeft() || d.reachesGroupLimit()
}

func (d *Delivery) isShuttingDown() bool { return d.run != nil && d.run.shuttingDown.Load() }

// reachesGroupLimit reports whether a failure of this attempt reaches the group's limit on failures.
func (d *Delivery) reachesGroupLimit() bool {
	limit := d.groupLimit()
	return limit > 0 && d.failures()+1 >= limit
}

// groupLimit returns the group's limit on failures, or 0 if there is none or it is unknown.
func (d *Delivery) groupLimit() (limit int) {
	switch {
	case d.offline != nil:
		limit = d.offline.maxFailures
	case d.session == nil, d.turn != nil:
	case d.Failures == 0: // most attempts are first ones, so they should rarely wait
		limit = d.session.maxFailures(time.Minute)
	default:
		limit = d.session.maxFailures(time.Second)
	}
	return limit
}

// failureLimit caches the group's limit on failures, which the broker does not send with sessions or leases.
type failureLimit struct {
	mu      sync.Mutex
	value   int           // 0 if there is no limit, or if it is unknown
	askedAt time.Time     // when the latest request ended
	asking  chan struct{} // closed when the request in flight ends; nil if there is none
	refused bool          // the broker will never tell
}

// maxFailures returns the group's limit on failures, or 0. It asks the broker if the cached value is older than maxAge,
// and keeps that value if the broker does not answer.
func (s *Session) maxFailures(maxAge time.Duration) int {
	l := &s.failureLimit
	l.mu.Lock()
	if l.asking == nil && !l.refused && time.Since(l.askedAt) >= maxAge {
		l.asking = make(chan struct{})
		go s.askForMaxFailures()
	}
	asking, value := l.asking, l.value
	l.mu.Unlock()
	if asking == nil {
		return value
	}
	<-asking
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.value
}

func (s *Session) askForMaxFailures() {
	ctx, cancel := context.WithTimeout(s.ctx, time.Second)
	defer cancel()
	limit, err := s.limitOnFailures(ctx)

	l := &s.failureLimit
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err != nil:
		l.refused = errors.Is(err, ErrNotAllowed)
	case limit == math.MaxUint8:
		l.value = 0
	default:
		l.value = int(limit)
	}
	close(l.asking)
	l.asking, l.askedAt = nil, time.Now()
}
