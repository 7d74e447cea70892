package client

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Reclaimed is the result for one receipt of RegisterOptions.Reclaim.
type Reclaimed struct {
	// Err is nil if the message is leased to the new session. Otherwise it is the *StatusError that an ack would have
	// got, such as ErrStale, ErrAlreadySettled or ErrInvalidReceipt.
	Err error

	Receipt []byte // the receipt of the new lease
	// Token is the new token. After ErrAlreadySettled it is the token that acked the message, and after another error
	// the newest known token. It is 0 if there is none.
	Token   uint64
	Attempt int

	Ago time.Duration // time since the event that the error's Reason names; 0 if unknown

	session      *Session
	deadline     time.Time
	lease        time.Duration
	renewalsLeft int
	budget       time.Duration
}

// reclaims validates the receipts in o and adds them to r.
func reclaims(r *protocol.RegisterRequest, o *RegisterOptions) (err error) {
	if n := len(o.Reclaim); n > protocol.MaxReclaimReceipts {
		return invalid(protocol.OpRegister, "%d receipts to be reclaimed, limit %d", n, protocol.MaxReclaimReceipts)
	}
	for _, receipt := range o.Reclaim {
		if err := checkReceipt(protocol.OpRegister, receipt); err != nil {
			return err
		}
	}
	r.Receipts = o.Reclaim
	r.ReclaimMs, err = leaseMs(protocol.OpRegister, "reclaimed lease", o.ReclaimFor)
	return err
}

// reclaimed converts the reclaim results in answer, which has one for each receipt of request.
func reclaimed(s *Session, request *protocol.RegisterRequest, answer *protocol.RegisterAnswer, sentAt time.Time) []Reclaimed {
	if len(request.Receipts) == 0 {
		return nil
	}
	results := make([]Reclaimed, len(answer.Reclaimed))
	for i := range results {
		from := &answer.Reclaimed[i]
		results[i] = Reclaimed{Token: from.Token, Ago: time.Duration(from.AgoMs) * time.Millisecond, session: s}
		if from.Status != protocol.OK {
			results[i].Err = &StatusError{
				Op: Op(protocol.OpRegister), Status: Status(from.Status), Reason: Reason(from.Reason), Message: "reclaim of the lease",
				Token: from.Token, Ago: results[i].Ago,
			}
			continue
		}
		results[i].Receipt = append([]byte(nil), from.Receipt...)
		results[i].Attempt = int(from.Attempt)
		results[i].lease = milliseconds(from.RemainingMs)
		results[i].deadline = sentAt.Add(results[i].lease)
		results[i].renewalsLeft, results[i].budget = renewals(from.RenewalsLeft), budget(from.BudgetMs)
	}
	return results
}

// Reclaimed returns one result for each receipt of RegisterOptions.Reclaim, in order.
func (s *Session) Reclaimed() []Reclaimed { return s.reclaimed }

// Delivery returns the message of former under its new lease, or nil if the receipt was refused. Use the result from
// then on, because the new session does not accept former.
func (r *Reclaimed) Delivery(former *Delivery) *Delivery {
	if r.Err != nil {
		return nil
	}
	d := &Delivery{
		Attempt: r.Attempt, Token: r.Token, Receipt: r.Receipt,
		Failures: former.Failures, Expiries: former.Expiries, SessionLosses: former.SessionLosses,
		Checkpoint: former.Checkpoint, HasSteps: former.HasSteps, stepSupport: former.stepSupport,
		session: r.session,
	}
	d.editTerms().leaseTerms = leaseTerms{r.deadline.Add(-r.session.downtime()), r.lease, r.renewalsLeft, r.budget}
	d.ID, d.Topic, d.Queue, d.Offset, d.BornAt = former.ID, former.Topic, former.Queue, former.Offset, former.BornAt
	d.contents, d.err = former.contents, former.err
	d.inheritReply(former)
	s := r.session
	s.mu.Lock()
	defer s.mu.Unlock()
	s.addLeases(1, time.Now())
	return d
}
