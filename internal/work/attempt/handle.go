package attempt

import (
	"cmp"
	"context"
	"errors"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/errtree"
)

type contextKey struct{}

// FromContext returns the branch of a handler that Handle has called, or nil.
func FromContext(ctx context.Context) *Branch {
	b, _ := ctx.Value(contextKey{}).(*Branch)
	return b
}

// NewContext returns the context for the code of a branch.
func NewContext(ctx context.Context, b *Branch) context.Context {
	return context.WithValue(ctx, contextKey{}, b)
}

var errNotReturned = errors.New("the handler has not returned")

// Handle runs a Go handler between Begin and Finish.
//
// A step that pauses the attempt returns at once, and Handle waits for the running functions. Go cannot tell whether one of
// them has started the goroutine of that step and waits for it, so a step that waited for them could hang.
func Handle(ctx context.Context, d *client.Delivery, h client.Handler, decline func(why error) error, o Options) (err error) {
	a, err := Begin(ctx, d, decline)
	if err != nil {
		return err
	}
	a.Options, a.waitsAtEnd, err = o, true, errNotReturned
	defer func() {
		a.mu.Lock()
		a.returned = true
		if a.pausing != nil || err != nil && !errtree.IsOnly(err, client.ErrDuplicate) { // no attempt follows an ack
			a.awaitIdle()
		}
		a.mu.Unlock()
		err = a.Finish(err)
	}()
	return h(NewContext(ctx, a.Root), d)
}

// NotePanic makes the attempt fail, and keeps later steps from beginning. A replay would not repeat the panic of what, so neither
// a deferred step nor one after recover may react to it.
func (a *Attempt) NotePanic(what string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.panicked = cmp.Or(a.panicked, errors.New(what+" has panicked"))
}

// Panicked returns the error of NotePanic, or nil.
func (a *Attempt) Panicked() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.panicked
}

// IsInterrupted reports whether the handler's context has ended.
func (a *Attempt) IsInterrupted() bool { return a.ctx.Err() != nil }

// Delivery returns the delivery that the attempt works on.
func (a *Attempt) Delivery() *client.Delivery { return a.d }
