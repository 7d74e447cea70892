package worktime

import (
	"cmp"
	"context"
	"sync"
	"time"
)

// limitKey finds the innermost timeoutContext that has a Limit.
type limitKey struct{}

// timeoutContext is a context that ends with DeadlineExceeded at a time that can move.
//
// It has a channel of its own. If it shared that of the embedded context, package context would give its children the
// error of that one, which is Canceled.
type timeoutContext struct {
	context.Context // is cancelled first, and has the cause

	limit *Limit // nil if the end is that of another context
	end   func() time.Time
	done  chan struct{}

	mu  sync.Mutex
	err error
}

func withEnd(parent context.Context, l *Limit, end func() time.Time, cause error) (context.Context, context.CancelFunc) {
	inner, cancel := context.WithCancelCause(parent)
	c := &timeoutContext{Context: inner, limit: l, end: end, done: make(chan struct{})}
	expire := func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if inner.Err() == nil {
			cancel(cmp.Or(cause, context.DeadlineExceeded))
			c.err = context.DeadlineExceeded
			close(c.done)
		}
	}
	if !time.Now().Before(end()) {
		expire()
	}
	timer, stopFollowing := At(end, expire), context.AfterFunc(inner, func() { _ = c.Err() })
	return c, func() {
		timer.Stop()
		stopFollowing()
		cancel(nil)
		_ = c.Err()
	}
}

func (c *timeoutContext) Done() <-chan struct{} { return c.done }

// Err also closes the channel if the embedded context has ended.
func (c *timeoutContext) Err() error {
	if c.Context.Err() == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.err = c.Context.Err()
		close(c.done)
	}
	return c.err
}

func (c *timeoutContext) Deadline() (time.Time, bool) {
	end := c.end()
	if outer, ok := c.Context.Deadline(); ok && outer.Before(end) {
		return outer, true
	}
	return end, true
}

func (c *timeoutContext) Value(key any) any {
	if _, ok := key.(limitKey); ok && c.limit != nil {
		return c
	}
	return c.Context.Value(key)
}

// AfterFunc saves each child of the context a goroutine.
func (c *timeoutContext) AfterFunc(f func()) (stop func() bool) {
	return context.AfterFunc(c.Context, f)
}
