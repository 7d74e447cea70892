package bridge

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// combinerRig has a combiner whose entries are names, and whose requests end when the test answers them.
type combinerRig struct {
	t *testing.T
	combiner[string, string, error]
	requests chan openRequest
	first    []openRequest // they occupy the lane "a"
}

type openRequest struct {
	ctx     context.Context
	entries []string
	results chan []error
}

func testCombiner(t *testing.T, test func(r *combinerRig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &combinerRig{t: t, requests: make(chan openRequest, 10)}
		ctx, cancel := context.WithCancel(t.Context())
		for range laneRequests {
			r.call(ctx, "a", "first")
			r.first = append(r.first, r.wantRequest("first"))
		}
		test(r)
		cancel()
		if synctest.Wait(); len(r.lanes) != 0 || len(r.requests) != 0 {
			t.Errorf("%d lanes and %d requests are left", len(r.lanes), len(r.requests))
		}
	})
}

func (r *combinerRig) request(ctx context.Context, entries []string) []error {
	x := openRequest{ctx, entries, make(chan []error)}
	if ctx.Err() == nil {
		r.requests <- x
	}
	select {
	case results := <-x.results:
		return results
	case <-ctx.Done():
		return slices.Repeat([]error{ctx.Err()}, len(entries))
	}
}

func (r *combinerRig) call(ctx context.Context, key, entry string) <-chan error {
	result := make(chan error, 1)
	go func() { result <- r.do(ctx, key, []string{entry}, r.request, func(e *error) *error { return e })[0] }()
	synctest.Wait()
	return result
}

func (r *combinerRig) wantRequest(entries ...string) openRequest {
	r.t.Helper()
	x := <-r.requests
	if !slices.Equal(x.entries, entries) {
		r.t.Fatalf("the request has the entries %q, want %q", x.entries, entries)
	}
	return x
}

func (r *combinerRig) wantResult(result <-chan error, want error) {
	r.t.Helper()
	if err := <-result; !errors.Is(err, want) {
		r.t.Errorf("the result is %v, want %v", err, want)
	}
}

func TestOnlyCallsOfOneLaneShareARequest(t *testing.T) {
	testCombiner(t, func(r *combinerRig) {
		ctx := r.t.Context()
		x, y, other := r.call(ctx, "a", "x"), r.call(ctx, "a", "y"), r.call(ctx, "b", "other")
		r.wantRequest("other").results <- []error{nil}
		r.wantResult(other, nil)

		r.first[0].results <- []error{nil}
		r.wantRequest("x", "y").results <- []error{client.ErrOutcomeUnknown, nil}
		r.wantResult(x, client.ErrOutcomeUnknown)
		r.wantResult(y, nil)
	})
}

func TestAnEntryThatIsRefusedInASharedRequestIsRepeatedAlone(t *testing.T) {
	testCombiner(t, func(r *combinerRig) {
		refusal := &client.StatusError{Status: protocol.StoreFull}
		small, large := r.call(r.t.Context(), "a", "small"), r.call(r.t.Context(), "a", "large")
		r.first[0].results <- []error{nil}
		r.wantRequest("small", "large").results <- []error{refusal, refusal}
		for range 2 {
			x := <-r.requests
			x.results <- map[string][]error{"small": {nil}, "large": {refusal}}[x.entries[0]]
		}
		r.wantResult(small, nil)
		r.wantResult(large, refusal)
	})
}

func TestCallsShareNoRequestDuringAnOutage(t *testing.T) {
	testCombiner(t, func(r *combinerRig) {
		for _, firstFails := range []bool{false, true} {
			x, y := r.call(r.t.Context(), "a", "own"), r.call(r.t.Context(), "a", "own")
			if firstFails {
				r.first[0].results <- []error{client.ErrNotConnected}
			}
			for range 2 {
				r.wantRequest("own").results <- []error{client.ErrNotConnected}
			}
			r.wantResult(x, client.ErrNotConnected)
			r.wantResult(y, client.ErrNotConnected)
		}
	})
}

func TestASharedRequestRunsUntilItsLastCallerHasLeft(t *testing.T) {
	testCombiner(t, func(r *combinerRig) {
		call := func(entry string) (leave func(want error)) {
			ctx, cancel := context.WithCancel(r.t.Context())
			result := r.call(ctx, "a", entry)
			return func(want error) {
				cancel()
				r.wantResult(result, want)
			}
		}
		leaveEarly, leaveX, leaveY := call("early"), call("x"), call("y")
		leaveEarly(context.Canceled)
		r.first[0].results <- []error{nil}
		shared := r.wantRequest("x", "y")

		if leaveX(client.ErrOutcomeUnknown); shared.ctx.Err() != nil {
			r.t.Error("one caller has cancelled the request of another")
		}
		if leaveY(client.ErrOutcomeUnknown); shared.ctx.Err() == nil {
			r.t.Error("the request goes on without callers")
		}
	})
}
