package client_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

var errDeadlock = errors.New("deadlock")

// errorList joins errors as hashicorp/go-multierror does.
type errorList []error

func (e errorList) Error() string          { return errors.Join(e...).Error() }
func (e errorList) Unwrap() error          { return e[0] }
func (e errorList) WrappedErrors() []error { return e }

func TestJoinedErrorsAckOnlyIfAllAreDuplicates(t *testing.T) {
	const failed = client.OutcomeFailed
	duplicate, reject, postpone := client.ErrDuplicate, client.ErrReject("bad"), client.ErrPostpone(time.Second)
	for _, x := range []struct {
		err           error
		alone, inPair client.Outcome
	}{
		{errors.Join(duplicate, fmt.Errorf("row: %w", duplicate)), client.OutcomeDuplicate, client.OutcomeDuplicate},
		{errors.Join(duplicate, errDeadlock), failed, failed},
		{fmt.Errorf("%w: %w", duplicate, errDeadlock), failed, failed},
		{errorList{duplicate, errDeadlock}, failed, failed},
		{errors.Join(duplicate, postpone), client.OutcomePostponed, client.OutcomePostponed},
		{errors.Join(errDeadlock, reject), client.OutcomeRejected, failed},
		{errors.Join(errDeadlock, postpone), client.OutcomePostponed, failed},
		{errors.Join(errDeadlock, client.ErrSuspended), client.OutcomeSuspended, failed},
		{errors.Join(&client.BatchError{Errs: []error{nil, nil}}, errDeadlock), failed, failed},
	} {
		got := append(client.OutcomesOf(t.Context(), x.err, 1), client.OutcomesOf(t.Context(), x.err, 2)...)
		if want := []client.Outcome{x.alone, x.inPair, x.inPair}; !slices.Equal(got, want) {
			t.Errorf("%q gives %v, want %v", x.err, got, want)
		}
	}
}

func TestOutcomeFollowsItsJobInAReorderedBatch(t *testing.T) {
	const acked, failed, duplicate = client.OutcomeAcked, client.OutcomeFailed, client.OutcomeDuplicate
	byIndex := func(errs ...error) func([]*client.Delivery) error {
		return func([]*client.Delivery) error { return &client.BatchError{Errs: errs} }
	}
	for name, x := range map[string]struct {
		result func(batch []*client.Delivery) error // the first two jobs have changed places
		want   []client.Outcome
		says   string
	}{
		"moved jobs differ": {byIndex(errDeadlock, nil, nil), []client.Outcome{failed, failed, failed}, "reordered its batch"},
		"moved jobs agree":  {byIndex(nil, client.ErrDuplicate, errDeadlock), []client.Outcome{acked, duplicate, failed}, "deadlock"},
		"nothing added":     {func([]*client.Delivery) error { return new(client.BatchError) }, []client.Outcome{acked, acked, acked}, ""},
		"added concurrently": {func(batch []*client.Delivery) error {
			var errs client.BatchError
			var adding sync.WaitGroup
			for _, err := range []error{errDeadlock, nil, client.ErrDuplicate} {
				adding.Go(func() { errs.Add(batch[0], err) })
			}
			adding.Wait()
			return &errs
		}, []client.Outcome{acked, failed, acked}, "deadlock"},
		"another job added": {func([]*client.Delivery) error {
			var errs client.BatchError
			errs.Add(new(client.Delivery), errDeadlock)
			return &errs
		}, []client.Outcome{failed, failed, failed}, "not in this batch"},
	} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				c, _ := h.process()
				defer c.Close()
				h.send(c, "jobs", 3)
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				var received []*client.Delivery
				var predicted, got []client.Outcome
				err := c.WorkBatch(ctx, "g", "jobs", func(ctx context.Context, batch []*client.Delivery) error {
					stop()
					received = slices.Clone(batch)
					batch[0], batch[1] = batch[1], batch[0]
					err := x.result(batch)
					predicted = client.OutcomesOf(ctx, err, len(batch))
					return err
				}, client.BatchSize(3), client.BatchWait(time.Second))
				for _, d := range received {
					outcome, why := d.Outcome()
					if got = append(got, outcome); outcome == failed && !strings.Contains(why.Error(), x.says) {
						t.Errorf("a job has failed with %q", why)
					}
				}
				if err != nil || !slices.Equal(got, x.want) || !slices.Equal(predicted, x.want) {
					t.Errorf("got %v, predicted %v, want %v: %v", got, predicted, x.want, err)
				}
			})
		})
	}
}

func TestABatchThatIsFilteredInPlaceAcksNoFailedJob(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.send(c, "jobs", 3)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var received []*client.Delivery
		err := c.WorkBatch(ctx, "g", "jobs", func(_ context.Context, batch []*client.Delivery) error {
			stop()
			received = slices.Clone(batch)
			errs := make([]error, len(batch))
			for i := range append(batch[:0], batch[1:]...) {
				errs[i] = errDeadlock
			}
			return &client.BatchError{Errs: errs}
		}, client.BatchSize(3), client.BatchWait(time.Second))
		if err != nil || len(received) != 3 {
			t.Fatalf("the handler got %d jobs: %v", len(received), err)
		}
		for i, d := range received {
			if outcome, _ := d.Outcome(); outcome != client.OutcomeFailed {
				t.Errorf("job %d is %v", i, outcome)
			}
		}
	})
}

// randomTree joins and wraps results of leaf, which may be nil.
func randomTree(r *rand.Rand, depth int, leaf func() error) error {
	if depth == 0 || r.IntN(3) == 0 {
		return leaf()
	}
	a := randomTree(r, depth-1, leaf)
	if a == nil {
		return nil
	}
	switch r.IntN(5) {
	case 0:
		return fmt.Errorf("wrapped: %w", a)
	case 1:
		return client.RetryAfter(a, time.Second)
	case 2:
		return &client.TracedError{Err: a}
	}
	b := randomTree(r, depth-1, leaf)
	if b != nil && r.IntN(2) == 0 {
		return fmt.Errorf("%w: %w", b, a)
	}
	return errors.Join(a, b)
}

func TestNoJobWithAnOrdinaryErrorIsAcked(t *testing.T) {
	r := testsize.Rand(t)
	leaves := []error{nil, nil, client.ErrDuplicate, client.ErrDuplicate, client.ErrDuplicate, errDeadlock, errDeadlock,
		client.ErrReject("bad"), client.ErrPostpone(time.Second), client.ErrSuspended}
	for round := range 3000 {
		n := 1 + r.IntN(5)
		unfinished := make([]bool, n) // the job has an error other than ErrDuplicate
		var isAmbiguous, failsAll bool
		reports := clienttest.RunBatch(t, func(_ context.Context, batch []*client.Delivery) error {
			received, reordered := slices.Clone(batch), r.IntN(2) == 0
			if reordered {
				r.Shuffle(n, func(i, j int) { batch[i], batch[j] = batch[j], batch[i] })
			}
			errorOf := func(jobs ...*client.Delivery) error {
				err := leaves[r.IntN(len(leaves))]
				for _, d := range jobs {
					i := slices.Index(received, d)
					unfinished[i] = unfinished[i] || err != nil && err != client.ErrDuplicate
				}
				return err
			}
			treeOf := func(d *client.Delivery) error { return randomTree(r, 3, func() error { return errorOf(d) }) }
			return randomTree(r, 3, func() error {
				errs := new(client.BatchError)
				switch form := r.IntN(4); form {
				case 0:
					err := errorOf(batch...)
					failsAll = failsAll || err == errDeadlock && n > 1
					return err
				case 1:
					for _, d := range batch {
						errs.Add(d, treeOf(d))
					}
				default: // by the old indexes or by the new ones
					isAmbiguous = reordered
					for _, d := range [][]*client.Delivery{received, batch}[form-2] {
						errs.Errs = append(errs.Errs, treeOf(d))
					}
				}
				return errs
			})
		}, slices.Repeat([]*client.Message{{}}, n)...)
		for i, got := range reports {
			acked := got.Outcome == client.OutcomeAcked || got.Outcome == client.OutcomeDuplicate
			if acked && unfinished[i] || !acked && !unfinished[i] && !isAmbiguous || failsAll && got.Outcome != client.OutcomeFailed {
				t.Fatalf("round %d: job %d of %d is %v after %v", round, i, n, got.Outcome, got.Err)
			}
		}
	}
}

func TestReturningSetResultAcksAJobWhoseResultIsTooLarge(t *testing.T) {
	got := clienttest.Run(t, func(_ context.Context, d *client.Delivery) error {
		return d.SetResult(make([]byte, 300<<10))
	}, &client.Message{})
	if got.Outcome != client.OutcomeAcked || !strings.Contains(got.ResultLost, "307200 bytes") {
		t.Errorf("got %+v", got)
	}
}
