package clienthook

import "time"

// These operations need no connection. Package outbox validates messages with Encode, and clienttest uses all three.
var (
	// Encode is a func(*client.Message) (payload []byte, err error). It fails as a send would.
	Encode any
	// Deliver is a func(payload []byte, group string, earlier []client.Attempt, steps any) *client.Delivery. steps is
	// a *memsteps.Store.
	Deliver any
	// Run is a func(context.Context, client.BatchHandler, []*client.Delivery) []Report, for results of Deliver.
	Run any
)

// MaxFailuresKey is the key under which the context of Run may have the group's limit on failures, as an int.
type MaxFailuresKey struct{}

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
}
