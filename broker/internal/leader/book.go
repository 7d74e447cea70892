package leader

import (
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/bookings"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// This file serves BOOK and CORRECT_BOOKING. Package bookings has their rules.

// readBook reads a BOOK, without the lock.
func (ls *leases) readBook(o *Request, b []byte) error {
	r, err := request.Decode[protocol.BookRequest](&o.Request, b)
	if err != nil {
		return err
	}
	o.Client.Touch(r.Session)
	o.addTicket(&ls.Key, r.Receipt)
	return r.Validate()
}

// book decides a BOOK. Each one counts as progress, so a job that waits does not look stalled.
func (ls *leases) book(o *Request) {
	r, table := o.Args.(*protocol.BookRequest), ls.State.Leases.Keys.Bookings
	s, ok := ls.LiveSession(&o.Request, r.Session)
	if !ok {
		return
	}
	nowMs, id := bookingTimeMs(ls.NowMs()), budgetID(s.Group, r.Key)
	ls.stalls.MarkProgress(s.Slot, ls.NowMs())
	if !table.Applies(id) {
		o.Reply(&protocol.BookAnswer{})
		return
	}
	if _, ok := ls.checkHolder(o, r.Session); !ok {
		return
	}
	held := &o.tickets[0].receipt
	job := codec.JobPlace{Sub: held.Sub, Queue: held.Queue, Offset: held.Offset}
	asked := bookings.Request{ID: id, Job: job, Number: r.Number, Units: r.Units}
	if o.Refused(checkBookingSize(table, &asked)) || o.Refused(ls.Tx.Admit(bookingNeed)) {
		table.EndWait(&asked)
		return
	}
	rec := codec.Booking{Op: codec.BookingMade, Group: id.Group, Key: id.Key, Units: r.Units, AtMs: nowMs, Job: job}
	answer := protocol.BookAnswer{AtMs: uint64(nowMs)}
	if r.Withdraw {
		rec.Op, answer.AtMs = codec.BookingWithdrawn, 0
	} else if retryMs := table.Ask(&asked, nowMs); retryMs > 0 {
		o.Reply(&protocol.BookAnswer{RetryMs: uint32(retryMs)})
		return
	}
	ls.Tx.Append(&rec)
	table.EndWait(&asked)
	o.Reply(&answer)
}

var bookingNeed = journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForState, What: "a booking"}

// bookingTimeMs avoids the time 0, which stands for no booking.
func bookingTimeMs(nowMs int64) int64 { return max(nowMs, 1) }

func budgetID(group uint32, orderKey string) bookings.ID {
	if orderKey == "" {
		return bookings.ID{Group: group}
	}
	return bookings.ID{Group: group, Key: codec.TagHash(orderKey)}
}

// checkBookingSize refuses a booking that a budget could never cover.
func checkBookingSize(table *bookings.Table, r *bookings.Request) error {
	id, budget, isTooLarge := table.TooLarge(r)
	if !isTooLarge {
		return nil
	}
	return request.Refusal(protocol.LimitExceeded, uint64(budget.Units),
		protocol.TextOfTooLargeBooking(r.Units, budget.Units, budget.PeriodMs, id.Key != 0))
}

// correctBooking decides a CORRECT_BOOKING.
func (ls *leases) correctBooking(o *request.Request, r *protocol.CorrectBookingRequest) {
	g, ok := ls.Group(o, r.Group)
	if !ok {
		return
	}
	id := budgetID(g.ID, r.Key)
	if r.Used == r.Booked || !ls.State.Leases.Keys.Bookings.Applies(id) || o.Refused(ls.Tx.Admit(bookingNeed)) {
		return
	}
	rec := codec.Booking{Group: id.Group, Key: id.Key}
	if r.Used > r.Booked {
		rec.Op, rec.Units, rec.AtMs = codec.BookingRaised, r.Used-r.Booked, bookingTimeMs(ls.NowMs())
	} else {
		rec.Op, rec.Units, rec.AtMs = codec.BookingLowered, r.Booked-r.Used, int64(r.AtMs)
	}
	ls.Tx.Append(&rec)
}

// accountsPerHold is how many accounts of keys one hold of the lock removes.
const accountsPerHold = 512

// removeLapsedAccounts frees the memory of the keys whose budgets have recovered, and reports whether more are due.
func (tk *ticker) removeLapsedAccounts() (more bool) {
	list := tk.State.Leases.Keys.Bookings.Lapsed(accountsPerHold)
	for i := range list {
		need := journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForDrops, Extra: true}
		if !tk.TryWrite(need, func(tx *journal.Tx) { tx.Append(&list[i]) }) {
			return false
		}
	}
	return len(list) == accountsPerHold
}
