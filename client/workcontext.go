package client

import (
	"context"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client/internal/testhook"
)

// workContext is the context of a handler. Most handlers are quick and never use it, so it creates the underlying
// cancellable context lazily. values must be set before use.
type workContext struct {
	values context.Context // provides the values of Run's context; never cancelled

	mu    sync.Mutex
	call  handlerCall // nil once the handler has returned, so that a context which is kept holds no message
	ended bool
	cause error
	made  context.Context // the underlying context; nil until it is needed
	end   context.CancelCauseFunc
}

// handlerCall is a running call of a handler.
type handlerCall interface{ deliveries() []*Delivery }

// deliveriesKey is the key under which a handler's context has the []*Delivery of its call, for OutcomesOf.
type deliveriesKey = testhook.DeliveriesKey

// endCall cancels the context of a handler that has returned.
func (c *workContext) endCall() {
	c.mu.Lock()
	c.call = nil
	c.mu.Unlock()
	c.cancel(context.Canceled)
}

// cancel cancels the context. Only the first cause is kept.
func (c *workContext) cancel(cause error) {
	c.mu.Lock()
	if c.ended {
		c.mu.Unlock()
		return
	}
	c.ended, c.cause = true, cause
	end := c.end
	c.mu.Unlock() // derived contexts may call back into c
	if end != nil {
		end(cause)
	}
}

// why returns the same as context.Cause, without creating the underlying context.
func (c *workContext) why() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cause
}

func (c *workContext) make() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.made == nil {
		c.made, c.end = context.WithCancelCause(c.values)
		if c.ended {
			c.end(c.cause)
		}
	}
	return c.made
}

func (c *workContext) Deadline() (time.Time, bool) { return time.Time{}, false }
func (c *workContext) Done() <-chan struct{}       { return c.make().Done() }

func (c *workContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.made != nil:
		return c.made.Err()
	case c.ended:
		return context.Canceled
	}
	return nil
}

// Value uses the underlying context, which is how context.Cause and derived contexts find it.
func (c *workContext) Value(key any) any {
	if _, ok := key.(deliveriesKey); !ok {
		return c.make().Value(key)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.call == nil {
		return nil
	}
	return c.call.deliveries()
}

func (c *workContext) String() string { return "leasemq: context of a handler" }
