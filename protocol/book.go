package protocol

import "fmt"

// UnlimitedUnits removes a budget in UPDATE_GROUP, where it is never stored. In CHANGE_LIMITS, it exempts a key from
// the budget that its group gives to each key.
const UnlimitedUnits uint32 = 1<<32 - 1

// BookRequest books units against the budgets of a leased job's group and order key. While they do not cover the
// units, the client repeats the request, and thereby keeps its place among the bookings that wait.
//
//wire:layout "BOOK request" Session Number Units Withdraw Key Receipt
type BookRequest struct {
	Session  uint64
	Number   uint32 // tells the bookings of one lease apart
	Units    uint32
	Withdraw bool   // the client has stopped waiting
	Key      string // the job's order key, if it has one
	Receipt  []byte
}

// Validate checks bounds.
func (m *BookRequest) Validate() error {
	if m.Units == 0 {
		return invalid(1, "a booking of 0 units")
	}
	return nil
}

// TextOfTooLargeBooking explains the refusal of a booking that exceeds the whole budget of a group or of a key.
func TextOfTooLargeBooking(units, budget, perMs uint32, isOfKey bool) string {
	owner := "group"
	if isOfKey {
		owner = "order key"
	}
	return fmt.Sprintf("a booking of %d units exceeds the whole budget of the job's %s, which is %s",
		units, owner, TextOfBudget(budget, perMs))
}

// BookAnswer says that the units are booked, or when to ask again.
//
//wire:layout "BOOK answer" RetryMs AtMs
type BookAnswer struct {
	RetryMs uint32 // 0 if the units are booked
	AtMs    uint64 // names the booking in a correction; 0 if nothing was booked, as in a group without budgets
}

// CorrectBookingRequest replaces the estimate of a booking by the units that were used. It needs no lease, because a
// provider counts a call even if its job was cancelled. The answer has no body.
//
//wire:layout "CORRECT_BOOKING request" AtMs Booked Used Group:name Key
type CorrectBookingRequest struct {
	AtMs         uint64 // from the BookAnswer
	Booked, Used uint32
	Group        string
	Key          string
}

// Validate checks the name of the group.
func (m *CorrectBookingRequest) Validate() error { return CheckExistingName("group", m.Group) }
