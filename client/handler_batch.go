package client

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/leasemq/leasemq/internal/system/errtree"
)

// BatchError gives each message of a batch its own outcome. A message without an error is acked:
//
//	var errs client.BatchError
//	for _, d := range batch {
//		errs.Add(d, handle(ctx, d))
//	}
//	return &errs
//
// It may be wrapped, or joined with other errors. An ordinary error beside it fails the whole batch.
type BatchError struct {
	// Errs is nil, or has one entry per message, in the order in which the handler received them. If the handler has
	// reordered or filtered its batch in place, and the moved messages have different outcomes, the whole batch fails. Add
	// has no such limit.
	Errs []error

	mu    sync.Mutex
	added map[*Delivery]error
	first error // of those that were added
}

// Add gives d the outcome that a Handler would get by returning err. It ignores nil, and joins several errors of one
// message. It is safe for concurrent use.
func (e *BatchError) Add(d *Delivery, err error) {
	if err == nil {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.added == nil {
		e.added, e.first = map[*Delivery]error{}, err
	}
	e.added[d] = join(e.added[d], err)
}

// Of returns what Add has recorded for d, or nil.
func (e *BatchError) Of(d *Delivery) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.added[d]
}

func (e *BatchError) Error() string {
	if e == nil {
		return "leasemq: no message failed"
	}
	e.mu.Lock()
	n, first := len(e.added), e.first
	e.mu.Unlock()
	for _, err := range e.Errs {
		if err != nil {
			if n++; first == nil {
				first = err
			}
		}
	}
	switch {
	case e.Errs == nil && n == 0:
		return "leasemq: no message failed"
	case e.Errs == nil:
		return fmt.Sprintf("leasemq: %d of the messages: %v", n, first)
	case n == 0:
		return fmt.Sprintf("leasemq: none of %d messages failed", len(e.Errs))
	}
	return fmt.Sprintf("leasemq: %d of %d messages: %v", n, len(e.Errs), first)
}

// handlerInput is what a call of a handler has received.
type handlerInput struct {
	deliveries []*Delivery // in their original order; nil if they are unknown
	batch      []*Delivery // the slice that a BatchHandler got, and may have changed; nil for a Handler
}

var (
	errForeignDelivery = errors.New("leasemq: BatchError.Add got a message that is not in this batch")
	errReordered       = errors.New("leasemq: the handler has filtered or reordered its batch, so it is unknown to which " +
		"messages BatchError.Errs belong: use BatchError.Add")
)

// addTo joins the errors of e to errs, which has an entry for each message. It fails if it cannot tell whose they are.
func (e *BatchError) addTo(errs []error, in handlerInput) error {
	if e.Errs != nil {
		if len(e.Errs) != len(errs) {
			return fmt.Errorf("leasemq: a BatchError of %d errors for %d messages", len(e.Errs), len(errs))
		}
		if in.isAmbiguous(e.Errs) {
			return errReordered
		}
		for i, err := range e.Errs {
			errs[i] = join(errs[i], err)
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for d, err := range e.added {
		i := slices.Index(in.deliveries, d)
		if i < 0 {
			return errForeignDelivery
		}
		errs[i] = join(errs[i], err)
	}
	return nil
}

// isAmbiguous reports whether it matters if the indexes of errs are those from before or after a change of the batch.
func (in handlerInput) isAmbiguous(errs []error) bool {
	moved := map[*Delivery]bool{}
	for i, d := range in.batch {
		if d != in.deliveries[i] {
			moved[d] = true
		}
	}
	var first outcome
	for i, d := range in.batch {
		if !moved[d] { // a filter in place also leaves a moved message at its old index
			continue
		}
		o := outcomeOf(errs[i], nil)
		switch {
		case first.kind == OutcomeNone:
			first = o
		case first.acks() && o.acks():
		case o.kind != first.kind || o.delay != first.delay || o.reason != first.reason:
			return true
		}
	}
	return false
}

// outcomesOf sets the outcome of each message, for a handler that has returned err. cause is as in outcomeOf.
func outcomesOf(err, cause error, in handlerInput, outcomes []outcome) {
	each, failsAll, mistake := splitBatchError(err, in, len(outcomes))
	if mistake != nil {
		err, cause = mistake, nil
	}
	for i := range outcomes {
		if each != nil {
			err = each[i]
		}
		outcomes[i] = decide(err, cause, failsAll)
		outcomes[i].reason = shortened(outcomes[i].reason)
	}
}

// splitBatchError returns the error of each of n messages, or nil if err applies to all of them. failsAll reports an
// ordinary error that no BatchError assigns to a message of a batch.
func splitBatchError(err error, in handlerInput, n int) (each []error, failsAll bool, mistake error) {
	if e, ok := err.(*BatchError); err == nil || ok && e == nil { // an error that wraps nil may report a failure of its own
		return make([]error, n), false, nil
	}
	defer func() {
		if v := recover(); v != nil { // in a method of the user's error
			each, mistake = nil, newPanicError(v)
		}
	}()
	var lists []*BatchError
	var shared error
	for _, branch := range errtree.AppendBranches(nil, err) {
		if list, _ := errors.AsType[*BatchError](branch); list != nil {
			lists = append(lists, list)
			continue
		}
		if n > 1 && isOrdinary(branch) {
			return nil, true, nil
		}
		shared = join(shared, branch)
	}
	if lists == nil {
		return nil, false, nil
	}
	each = slices.Repeat([]error{shared}, n)
	for _, list := range lists {
		if err := list.addTo(each, in); err != nil {
			return nil, false, err
		}
	}
	return each, false, nil
}

// join is like errors.Join, but does not wrap a single error.
func join(a, b error) error {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	}
	return errors.Join(a, b)
}
