package client

import (
	"context"
	"sync"
	"time"
)

// workContext is the context of a handler. Each call of a handler allocates one, but most handlers are quick and never
// use it, so it is small, and creates the underlying cancellable context lazily. values must be set before use.
type workContext struct {
	values context.Context // provides the values of Run's context; never cancelled

	mu    sync.Mutex
	call  handlerCall  // nil once the handler has returned, so that a context which is kept holds no message
	state *cancelState // nil while the context is neither used nor cancelled
}

// cancelState is the part of a workContext that most calls do not need.
type cancelState struct {
	cause error           // nil until the context is cancelled
	made  context.Context // the underlying context; nil until it is needed
	end   context.CancelCauseFunc
}

// endedUnused is the shared state of the contexts that were not used before their handlers returned. It never changes.
var endedUnused = &cancelState{cause: context.Canceled}

// handlerCall is a running call of a handler.
type handlerCall interface {
	deliveries() []*Delivery
}

// deliveriesKey is the key under which a handler's context has the []*Delivery of its call, for OutcomesOf.
type deliveriesKey struct{}

// batchKey is the key under which a handler's context has handlerInput.batch.
type batchKey struct{}

// endCall cancels the context of a handler that has returned.
func (c *workContext) endCall() {
	c.mu.Lock()
	c.call = nil
	unused := c.state == nil
	if unused {
		c.state = endedUnused
	}
	c.mu.Unlock()
	if !unused {
		c.cancel(context.Canceled)
	}
}

// cancel cancels the context. Only the first cause is kept. It must not be nil.
func (c *workContext) cancel(cause error) {
	var end context.CancelCauseFunc
	c.mu.Lock()
	switch s := c.state; {
	case s == nil:
		c.state = &cancelState{cause: cause}
	case s.cause == nil:
		s.cause, end = cause, s.end
	}
	c.mu.Unlock() // derived contexts may call back into c
	if end != nil {
		end(cause)
	}
}

// why returns the same as context.Cause, without creating the underlying context.
func (c *workContext) why() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.state == nil {
		return nil
	}
	return c.state.cause
}

func (c *workContext) make() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.state == nil || c.state.made == nil {
		s := new(cancelState)
		s.made, s.end = context.WithCancelCause(c.values)
		if c.state != nil {
			s.cause = c.state.cause
			s.end(s.cause)
		}
		c.state = s
	}
	return c.state.made
}

func (c *workContext) Deadline() (time.Time, bool) { return time.Time{}, false }
func (c *workContext) Done() <-chan struct{}       { return c.make().Done() }

func (c *workContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.state == nil:
		return nil
	case c.state.made != nil:
		return c.state.made.Err()
	}
	return context.Canceled
}

// Value uses the underlying context, which is how context.Cause and derived contexts find it.
func (c *workContext) Value(key any) any {
	switch key.(type) {
	case deliveriesKey, batchKey:
		return c.valueOfCall(key)
	}
	return c.make().Value(key)
}

// valueOfCall returns nil once the handler has returned.
func (c *workContext) valueOfCall(key any) any {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.call == nil {
		return nil
	}
	if key == (deliveriesKey{}) {
		return c.call.deliveries()
	}
	if w, ok := c.call.(*work); ok {
		return w.batch
	}
	return nil
}

func (c *workContext) String() string { return "leasemq: context of a handler" }
