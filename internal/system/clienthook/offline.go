package clienthook

import "time"

// Report is what a consumer would have told the broker about an attempt.
type Report struct {
	Outcome   uint8 // a client.Outcome
	Err       error
	Panicked  bool
	Delay     time.Duration
	Reason    string // the error as the broker stores it
	Traceback string

	Result, Output, Checkpoint []byte
	HasResult, HasNewStep      bool
	ResultLost, Progress       string
	Bookings                   []Booking
}
