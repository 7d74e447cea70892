// Package testhook gives clienttest and tasktest access to code in client and task that is not part of the public API.
// Package outbox also uses Encode, to validate a message without a connection, and package step uses DeliveriesKey
// and StatesPriority.
package testhook

import (
	"sync/atomic"
	"time"
)

// UsesOutbox reports that package outbox has made a row in this process. Package client reads it.
var UsesOutbox atomic.Bool

// Package client sets these functions when it is initialized. Their types mention types of client, which imports this
// package, so clienttest asserts them.
var (
	// Encode is a func(*client.Message) (payload []byte, err error). It fails as a send would.
	Encode any
	// Deliver is a func(payload []byte, group string, earlier []client.Attempt, steps any) *client.Delivery. steps is
	// a *memsteps.Store.
	Deliver any
	// Run is a func(context.Context, client.Handler, *client.Delivery) Report, for a result of Deliver.
	Run any
)

// MaxFailures returns the limit on failures of the group that a *task.Mux creates for a topic, or 0 if the Mux has no
// task of that topic. Package task sets it.
var MaxFailures func(mux any, topic string) int

// StatesPriority reports whether a *task.Task or a []task.SendOption sets a priority, even the normal one. Package task
// sets it.
var StatesPriority func(task, options any) bool

// MaxFailuresKey is the key under which the context of Run may have the group's limit on failures, as an int.
type MaxFailuresKey struct{}

// StepsKey is the key under which the context of Run may have the *memsteps.Store that replaces the job's own.
type StepsKey struct{}

// DeliveriesKey is the key under which the context of a handler has its []*client.Delivery.
type DeliveriesKey struct{}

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
