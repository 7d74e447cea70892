// Package clienthook gives this module access to operations of package client that are not part of its API.
// Unlike package unexported, it adds no dependency to applications.
//
// Do not add a variable to this package. Put what two packages share into an internal package that both import.
package clienthook

import "sync/atomic"

// DeliveriesKey is the key under which the context of a handler has its []*client.Delivery.
type DeliveriesKey struct{}

// RefuseOtherSignalKey is the key of a context value with which a signal fails if the job keeps another value. It reaches the
// client through every task.Signaler, whose result cannot tell such a signal from a repetition.
type RefuseOtherSignalKey struct{}

// UsesOutbox reports that package outbox has made a row in this process. Package client reads it.
var UsesOutbox atomic.Bool

// IsDuplicate reports whether a handler that returns err acks its job as a duplicate. Unlike errors.Is, it is false if
// another error is joined with client.ErrDuplicate.
var IsDuplicate func(err error) bool

// Abort closes a *client.Client without sending the messages that SendAsync has queued.
var Abort func(client any)

// RoundTrip is a func(ctx context.Context, c *client.Client, op protocol.Opcode, request, answer protocol.Body) error.
// It performs a request for which package client has no method.
var RoundTrip any

// SendInKeyOrder is a func(p *client.Producer, ctx context.Context, topic string, messages []*client.Message)
// []client.SendResult. It sends as many of the first messages as fit into one request, and returns their results. No
// message is stored unless the earlier valid ones with its order key are. The messages must not select a queue.
var SendInKeyOrder any

// IsLastAttemptWith is a func(d *client.Delivery, retries int) bool. It reports what d.IsLastAttempt would report after
// d.LimitRetries(retries).
var IsLastAttemptWith any

// IsShuttingDown is a func(*client.Delivery) bool. It reports whether the Consumer that runs the handler has begun its
// graceful shutdown. It is always false in RunAssigned.
var IsShuttingDown any

// FollowStepRetries is a func(d *client.Delivery, retries func() (n int, ok bool)). Whenever retries returns true,
// d.IsLastAttempt uses n instead of the limit of d.LimitRetries.
var FollowStepRetries any

// StallsAt is a func(d *client.Delivery, since time.Time) time.Time. It returns when the handler will have made no
// progress for the group's rule --stalled-after, counted from since at the earliest. The zero time means never.
var StallsAt any
