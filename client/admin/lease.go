package admin

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/answers"
	"github.com/leasemq/leasemq/protocol"
)

// Lease describes a leased message.
type Lease struct {
	ID     client.MessageID
	Topic  string
	Queue  int
	Offset uint64
	Token  uint64 // fencing token
	Key    string
	Tag    string // for a task, its name

	// SessionID identifies the holder.
	SessionID  uint64
	ConsumerID string
	ClientInfo string // the holder's RegisterOptions.ClientInfo

	Held     time.Duration // time since the delivery
	Left     time.Duration // remaining time of the lease
	Renewals int

	Attempt       int // starts at 1
	Failures      int
	Expiries      int
	SessionLosses int
	// Suspect reports that the message may be killing its workers: it has lost two or more sessions, the last one in
	// its previous attempt. The broker runs a suspect alone in its consumer.
	Suspect bool

	// LastEnd is how the previous attempt ended. It is AttemptUnknown if there was none, or if it is not known.
	LastEnd   client.AttemptEnd
	LastError string // at most 255 bytes; may be empty

	// Progress is the holder's latest note (Delivery.Progress), and ProgressAge is its age, or 0 if there is no note.
	Progress    string
	ProgressAge time.Duration
}

// LeaseOrder is a sort order for Leases.
type LeaseOrder string

const (
	LeasesByPlace     LeaseOrder = ""          // by topic, queue and offset
	LeasesByRemaining LeaseOrder = "remaining" // least remaining time first
	LeasesByHeld      LeaseOrder = "held"      // oldest lease first
	LeasesByAttempt   LeaseOrder = "attempt"   // most attempts first
)

// DefaultSortedLeases is the length of a sorted list if LeaseQuery.Max is 0.
const DefaultSortedLeases = 1000

// LeaseQuery selects the leases of a group that match all nonzero fields. The zero value selects all.
type LeaseQuery struct {
	Topic      string
	ConsumerID string
	HeldFor    time.Duration // minimum age of a lease

	Sort LeaseOrder
	Max  int // maximum number of leases; 0 means all, or DefaultSortedLeases if sorted

	// AnswerWithin limits the wait for each answer of the broker, as in DeadQuery.
	AnswerWithin time.Duration
}

// Leases lists a group's leases with their holders, ages and previous attempts. It fetches them page by page, so a long
// list does not delay other clients. For a sorted list, it ranks all leases first and then fetches the top ones,
// omitting those that have ended meanwhile. The iteration stops at the first error.
//
//	for lease, err := range admin.Leases(ctx, c, "billing", admin.LeaseQuery{HeldFor: 5 * time.Minute}) {
//
// Errors: ErrGroupNotFound; ErrTopicNotFound.
func Leases(ctx context.Context, c *client.Client, group string, q LeaseQuery) iter.Seq2[*Lease, error] {
	return func(yield func(*Lease, error) bool) {
		compare, known := leaseOrders[q.Sort]
		if !known || q.Max < 0 || q.HeldFor < 0 {
			yield(nil, invalid(protocol.OpListLeases,
				"invalid lease query: at most %d leases, held for %v, sorted by %q", q.Max, q.HeldFor, q.Sort))
			return
		}
		request := protocol.ListLeasesRequest{
			Group: group, Topic: q.Topic, ConsumerID: q.ConsumerID, HeldMs: uint64(q.HeldFor.Milliseconds()), Max: protocol.MaxListLeases,
		}
		if compare != nil {
			first, err := firstLeases(ctx, c, request, q.AnswerWithin, cmp.Or(q.Max, DefaultSortedLeases), compare)
			if err != nil {
				yield(nil, err)
				return
			}
			eachOf(ctx, c, request, q.AnswerWithin, first, yield)
			return
		}
		n := 0
		for x, err := range leaseRows(ctx, c, request, q.AnswerWithin) {
			if err != nil {
				yield(nil, err)
				return
			}
			if n++; !yield(leaseOf(x), nil) || n == q.Max {
				return
			}
		}
	}
}

// leaseOrders holds the comparison function of each LeaseOrder. Equal leases keep their order by position.
var leaseOrders = map[LeaseOrder]func(a, b *protocol.Lease) int{
	LeasesByPlace:     nil,
	LeasesByRemaining: func(a, b *protocol.Lease) int { return cmp.Compare(a.LeftMs, b.LeftMs) },
	LeasesByHeld:      func(a, b *protocol.Lease) int { return cmp.Compare(b.HeldMs, a.HeldMs) },
	LeasesByAttempt:   func(a, b *protocol.Lease) int { return cmp.Compare(b.Attempt, a.Attempt) },
}

// askLeases asks for one page.
func askLeases(ctx context.Context, c *client.Client, request *protocol.ListLeasesRequest, within time.Duration) (*protocol.ListLeasesAnswer, error) {
	ctx, cancel := answers.Within(ctx, within)
	defer cancel()
	answer := new(protocol.ListLeasesAnswer)
	return answer, call(ctx, c, protocol.OpListLeases, request.Validate(), request, answer)
}

// leaseRow is a row of a page, together with its entries in the page's other lists.
type leaseRow struct {
	*protocol.Lease
	suspect bool
	tag     string
}

func leaseRowAt(page *protocol.ListLeasesAnswer, i int) leaseRow {
	return leaseRow{&page.Rows[i], slices.Contains(page.Suspects, uint16(i)), answers.EntryAt(page.Tags, i)}
}

// leaseRows yields the rows of all pages.
func leaseRows(ctx context.Context, c *client.Client, request protocol.ListLeasesRequest, within time.Duration) iter.Seq2[leaseRow, error] {
	return func(yield func(leaseRow, error) bool) {
		for more := true; more; {
			answer, err := askLeases(ctx, c, &request, within)
			if err != nil {
				yield(leaseRow{}, err)
				return
			}
			for i := range answer.Rows {
				if !yield(leaseRowAt(answer, i), nil) {
					return
				}
			}
			more, request.From = answer.More, answer.Next
		}
	}
}

// firstLeases returns the first most leases in the order of compare. It ranks all leases, using brief rows.
func firstLeases(
	ctx context.Context, c *client.Client, request protocol.ListLeasesRequest, within time.Duration, most int, compare func(a, b *protocol.Lease) int,
) ([]*protocol.Lease, error) {
	var first []*protocol.Lease
	cut := func() {
		slices.SortStableFunc(first, compare)
		first = slices.Clip(first[:min(len(first), most)])
	}
	request.Brief = true
	for x, err := range leaseRows(ctx, c, request, within) {
		if err != nil {
			return nil, err
		}
		if first = append(first, x.Lease); len(first) >= 2*max(most, protocol.MaxListLeases) {
			cut()
		}
	}
	cut()
	return first, nil
}

// eachOf fetches and yields the full row of each lease in list, and skips leases that have ended.
func eachOf(
	ctx context.Context, c *client.Client, request protocol.ListLeasesRequest, within time.Duration, list []*protocol.Lease, yield func(*Lease, error) bool,
) {
	request.Max = 1
	for _, x := range list {
		request.From = protocol.DeadMark{Sub: x.Sub, Queue: x.Queue, Offset: x.Offset}
		answer, err := askLeases(ctx, c, &request, within)
		if err != nil {
			yield(nil, err)
			return
		}
		if len(answer.Rows) > 0 && answer.Rows[0].Token == x.Token && answer.Rows[0].Offset == x.Offset && !yield(leaseOf(leaseRowAt(answer, 0)), nil) {
			return
		}
	}
}

func leaseOf(x leaseRow) *Lease {
	return &Lease{
		ID: x.MessageID, Topic: x.Topic, Queue: int(x.Queue), Offset: x.Offset, Token: x.Token, Key: x.Key, Tag: x.tag,
		SessionID: x.Session, ConsumerID: x.ConsumerID, ClientInfo: x.ClientInfo,
		Held: time.Duration(x.HeldMs) * time.Millisecond, Left: time.Duration(x.LeftMs) * time.Millisecond, Renewals: int(x.Renewals),
		Attempt: int(x.Attempt), Failures: int(x.Failures), Expiries: int(x.Expiries), SessionLosses: int(x.SessionLosses),
		LastEnd: client.AttemptEnd(answers.AttemptEnd(x.End)), LastError: x.Error, Suspect: x.suspect,
		Progress: x.Progress, ProgressAge: time.Duration(x.ProgressMs) * time.Millisecond,
	}
}

// ChangedLease is a lease that was released or extended.
type ChangedLease struct {
	Token      uint64
	SessionID  uint64 // the holder's session
	ConsumerID string
	Held       time.Duration // time since the delivery
	Left       time.Duration // remaining time; 0 if the lease has ended
}

// ReleaseLease ends the lease on a message, so that another consumer can pop it at once. The handler is cancelled with
// ErrReleased, and its ack is refused. The attempt is counted, but not as a failure. In a group with key rules, the key
// stays busy until the handler has returned, for at most one invisible time. token selects a lease by its fencing
// token; 0 selects the current lease.
//
// Errors: ErrNotLeased; ErrMessageNotFound; ErrGroupNotFound; ErrOutcomeUnknown if the answer was lost.
func ReleaseLease(ctx context.Context, c *client.Client, group string, id client.MessageID, token uint64) (*ChangedLease, error) {
	return changeLease(ctx, c, id, &protocol.ChangeLeaseRequest{Group: group, Token: token})
}

// ExtendLease adds time to the lease on a message, in whole milliseconds and at most 6 h. The holder is notified and
// keeps its remaining renewals. Unless beyond is set, an extension past the group's limits fails with ErrRenewLimit.
// The token and the other errors are the same as for ReleaseLease.
func ExtendLease(ctx context.Context, c *client.Client, group string, id client.MessageID, token uint64, by time.Duration, beyond bool) (*ChangedLease, error) {
	if by <= 0 || by%time.Millisecond != 0 || by > protocol.MaxInvisibleMs*time.Millisecond {
		return nil, invalid(protocol.OpChangeLease,
			"cannot extend a lease by %v: must be whole milliseconds, at most %v", by,
			protocol.MaxInvisibleMs*time.Millisecond)
	}
	return changeLease(ctx, c, id, &protocol.ChangeLeaseRequest{Group: group, Token: token, ExtendMs: uint32(by.Milliseconds()), Beyond: beyond})
}

func changeLease(ctx context.Context, c *client.Client, id client.MessageID, r *protocol.ChangeLeaseRequest) (*ChangedLease, error) {
	if err := protocol.CheckExistingName("group", r.Group); err != nil {
		return nil, invalid(protocol.OpChangeLease, "%v", err)
	}
	if err := placeOfLease(ctx, c, id, r); err != nil {
		return nil, err
	}
	var a protocol.ChangeLeaseAnswer
	if err := call(ctx, c, protocol.OpChangeLease, r.Validate(), r, &a); err != nil {
		return nil, err
	}
	return &ChangedLease{
		Token: a.Token, SessionID: a.Session, ConsumerID: a.ConsumerID,
		Held: time.Duration(a.HeldMs) * time.Millisecond, Left: time.Duration(a.LeftMs) * time.Millisecond,
	}, nil
}

// placeOfLease sets the topic, queue and offset of the message in r. If FindJob exceeds the broker's search limit,
// it searches the group's leases instead.
func placeOfLease(ctx context.Context, c *client.Client, id client.MessageID, r *protocol.ChangeLeaseRequest) error {
	m, err := c.FindJob(ctx, client.JobRef{ID: id})
	if e, ok := errors.AsType[*client.StatusError](err); ok && e.Status == client.StatusLimitExceeded {
		for x, err := range Leases(ctx, c, r.Group, LeaseQuery{}) {
			if err != nil {
				return err
			}
			if x.ID == id {
				r.Topic, r.Queue, r.Offset = x.Topic, uint16(x.Queue), x.Offset
				return nil
			}
		}
		return refusal(protocol.OpChangeLease, client.StatusNotLeased, "the group has no lease of the message")
	}
	if err != nil {
		return err
	}
	if m.State != client.MessageQueued {
		return refusal(protocol.OpChangeLease, client.StatusNotLeased, "the message is not leased: it is "+string(m.State))
	}
	r.Topic, r.Queue, r.Offset = m.Topic, uint16(m.Queue), m.Offset
	return nil
}
