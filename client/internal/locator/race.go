package locator

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
)

// race starts an attempt for one address after the other, without ending the earlier ones. While an attempt hangs, the
// addresses that have failed are tried again, because their nodes may have elected a leader meanwhile.
func (l *Locator) race(ctx context.Context, addrs []Endpoint, headStart time.Duration,
	open func(context.Context, Endpoint) (*answer, error),
) (*answer, error) {
	type result struct {
		index  int
		answer *answer
		err    error
	}
	ctx, cancel := context.WithCancel(ctx)
	results := make(chan result, len(addrs))
	var attempts sync.WaitGroup
	defer func() {
		cancel()
		attempts.Wait()
		close(results)
		for r := range results {
			if r.answer != nil {
				r.answer.conn.Close()
			}
		}
	}()
	running, errs := make([]bool, len(addrs)), make([]error, len(addrs))
	timer := time.NewTimer(0)
	defer timer.Stop()
	for turn := 0; slices.Contains(errs, nil); {
		select {
		case r := <-results:
			if r.err == nil {
				return r.answer, nil
			}
			if running[r.index] = false; errs[r.index] == nil || ctx.Err() == nil {
				errs[r.index] = r.err
			}
			if turn < len(addrs) {
				timer.Reset(0)
			}
		case <-timer.C:
			timer.Reset(headStart)
			for range addrs {
				i := turn % len(addrs)
				if turn++; running[i] || errs[i] != nil && l.isFinal(errs[i]) {
					continue
				}
				running[i] = true
				attempts.Go(func() {
					a, err := open(ctx, addrs[i])
					results <- result{i, a, err}
				})
				break
			}
		}
	}
	// A broker's own refusal, such as a missing log-in, says more than the addresses that did not answer.
	if i := slices.IndexFunc(errs, l.greeter.IsRefusal); i >= 0 {
		return nil, errs[i]
	}
	return nil, addressErrors(slices.CompactFunc(errs, func(a, b error) bool { return a.Error() == b.Error() }))
}

// addressErrors holds the error of each address. Unlike errors.Join, it prints them on one line.
type addressErrors []error

func (e addressErrors) Unwrap() []error { return e }

func (e addressErrors) Error() string {
	texts := make([]string, len(e))
	for i, err := range e {
		texts[i] = err.Error()
	}
	return strings.Join(texts, "; ")
}

// isFinal reports whether another attempt of the same race would fail in the same way.
func (l *Locator) isFinal(err error) bool {
	_, isMalformed := errors.AsType[*net.AddrError](err)
	return isMalformed || errors.Is(err, errNotLeader) || isForeign(err) || l.greeter.IsRefusal(err)
}

// pause sleeps for d. It returns false if ctx ends first.
func pause(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
