package client

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Lease is a message that a consumer of a group holds.
type Lease struct {
	ID     MessageID
	Topic  string
	Queue  int
	Offset uint64
	Token  uint64 // fencing token
	Key    string

	// Its holder.
	SessionID  uint64
	ConsumerID string
	ClientInfo string // what the consumer says of itself: RegisterOptions.ClientInfo

	Held     time.Duration // since it was given out
	Left     time.Duration // until the lease ends
	Renewals int

	Attempt       int // 1: the first one
	Failures      int
	Expiries      int
	SessionLosses int

	// How the attempt before has ended; AttemptUnknown: there was none, or it is not known.
	LastEnd   AttemptEnd
	LastError string // up to 255 bytes; empty: there was no text

	// Progress is the newest note of the holder (Delivery.Progress), made ProgressAge ago; 0: there is none.
	Progress    string
	ProgressAge time.Duration
}

// LeaseOrder is an order of leases.
type LeaseOrder string

const (
	LeasesByPlace     LeaseOrder = ""          // topic, queue and offset
	LeasesByRemaining LeaseOrder = "remaining" // the one that ends first
	LeasesByHeld      LeaseOrder = "held"      // the one that is held for longest
	LeasesByAttempt   LeaseOrder = "attempt"   // the highest number of attempts
)

// DefaultSortedLeases is how many leases a sorted list has where LeaseQuery does not say it.
const DefaultSortedLeases = 1000

// LeaseQuery says which leases of a group are meant: those that fit all fields that are set. The zero value: all.
type LeaseQuery struct {
	Topic      string
	ConsumerID string
	HeldFor    time.Duration // for as long, or longer

	Sort LeaseOrder
	Max  int // the first ones of the list; 0: all, or DefaultSortedLeases of a sorted one

	// AnswerWithin is how long one answer of the broker may take, as in DeadQuery.
	AnswerWithin time.Duration
}

// Leases lists the leases of a group: who holds what, since when, and how it went before. It is read page by page, and
// nobody is held up by a million of them. A sorted list is put together from the numbers of all leases, and then the
// first ones are read; those that have ended by then are left out. The list ends with the first error.
//
//	for lease, err := range c.Leases(ctx, "billing", client.LeaseQuery{HeldFor: 5 * time.Minute}) {
//
// Errors: ErrGroupNotFound, ErrTopicNotFound; ErrUnsupported from a broker that is older than this call.
func (c *Client) Leases(ctx context.Context, group string, q LeaseQuery) iter.Seq2[*Lease, error] {
	return func(yield func(*Lease, error) bool) {
		compare, known := leaseOrders[q.Sort]
		if !known || q.Max < 0 || q.HeldFor < 0 {
			yield(nil, invalid(protocol.OpListLeases, "a list of %d leases held for %v, by %q", q.Max, q.HeldFor, q.Sort))
			return
		}
		request := protocol.ListLeasesRequest{
			Group: group, Topic: q.Topic, ConsumerID: q.ConsumerID, HeldMs: uint64(q.HeldFor.Milliseconds()), Max: protocol.MaxListLeases,
		}
		if compare != nil {
			first, err := c.firstLeases(ctx, request, q.AnswerWithin, cmp.Or(q.Max, DefaultSortedLeases), compare)
			if err != nil {
				yield(nil, err)
				return
			}
			c.eachOf(ctx, request, q.AnswerWithin, first, yield)
			return
		}
		n := 0
		for x, err := range c.leaseRows(ctx, request, q.AnswerWithin) {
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

// CountLeases is how many leases a group has, of one topic or, if that is empty, of all.
func (c *Client) CountLeases(ctx context.Context, group, topic string) (uint64, error) {
	request := protocol.ListLeasesRequest{Group: group, Topic: topic, Max: 1, Brief: true}
	var answer protocol.ListLeasesAnswer
	err := c.admin(ctx, protocol.OpListLeases, request.Validate(), &request, &answer)
	return answer.Leases, err
}

// leaseOrders are the orders of leases. Those that are equal stay in their places.
var leaseOrders = map[LeaseOrder]func(a, b *protocol.Lease) int{
	LeasesByPlace:     nil,
	LeasesByRemaining: func(a, b *protocol.Lease) int { return cmp.Compare(a.LeftMs, b.LeftMs) },
	LeasesByHeld:      func(a, b *protocol.Lease) int { return cmp.Compare(b.HeldMs, a.HeldMs) },
	LeasesByAttempt:   func(a, b *protocol.Lease) int { return cmp.Compare(b.Attempt, a.Attempt) },
}

// askLeases asks for one page.
func (c *Client) askLeases(ctx context.Context, request *protocol.ListLeasesRequest, within time.Duration) (*protocol.ListLeasesAnswer, error) {
	ctx, cancel := answerWithin(ctx, within)
	defer cancel()
	answer := new(protocol.ListLeasesAnswer)
	return answer, c.admin(ctx, protocol.OpListLeases, request.Validate(), request, answer)
}

// leaseRows goes through the pages of a list.
func (c *Client) leaseRows(ctx context.Context, request protocol.ListLeasesRequest, within time.Duration) iter.Seq2[*protocol.Lease, error] {
	return func(yield func(*protocol.Lease, error) bool) {
		for more := true; more; {
			answer, err := c.askLeases(ctx, &request, within)
			if err != nil {
				yield(nil, err)
				return
			}
			for i := range answer.Rows {
				if !yield(&answer.Rows[i], nil) {
					return
				}
			}
			more, request.From = answer.More, answer.Next
		}
	}
}

// firstLeases are the first most leases by compare. It looks at the numbers of all.
func (c *Client) firstLeases(
	ctx context.Context, request protocol.ListLeasesRequest, within time.Duration, most int, compare func(a, b *protocol.Lease) int,
) ([]*protocol.Lease, error) {
	var first []*protocol.Lease
	cut := func() {
		slices.SortStableFunc(first, compare)
		first = slices.Clip(first[:min(len(first), most)])
	}
	request.Brief = true
	for x, err := range c.leaseRows(ctx, request, within) {
		if err != nil {
			return nil, err
		}
		if first = append(first, x); len(first) >= 2*max(most, protocol.MaxListLeases) {
			cut()
		}
	}
	cut()
	return first, nil
}

// eachOf reads the leases of a list one by one.
func (c *Client) eachOf(
	ctx context.Context, request protocol.ListLeasesRequest, within time.Duration, list []*protocol.Lease, yield func(*Lease, error) bool,
) {
	request.Max = 1
	for _, x := range list {
		request.From = protocol.DeadMark{Sub: x.Sub, Queue: x.Queue, Offset: x.Offset}
		answer, err := c.askLeases(ctx, &request, within)
		if err != nil {
			yield(nil, err)
			return
		}
		if len(answer.Rows) > 0 && answer.Rows[0].Token == x.Token && answer.Rows[0].Offset == x.Offset && !yield(leaseOf(&answer.Rows[0]), nil) {
			return
		}
	}
}

func leaseOf(x *protocol.Lease) *Lease {
	return &Lease{
		ID: x.MessageID, Topic: x.Topic, Queue: int(x.Queue), Offset: x.Offset, Token: x.Token, Key: x.Key,
		SessionID: x.Session, ConsumerID: x.ConsumerID, ClientInfo: x.ClientInfo,
		Held: time.Duration(x.HeldMs) * time.Millisecond, Left: time.Duration(x.LeftMs) * time.Millisecond, Renewals: int(x.Renewals),
		Attempt: int(x.Attempt), Failures: int(x.Failures), Expiries: int(x.Expiries), SessionLosses: int(x.SessionLosses),
		LastEnd: attemptEndOf(x.End), LastError: x.Error,
		Progress: x.Progress, ProgressAge: time.Duration(x.ProgressMs) * time.Millisecond,
	}
}
