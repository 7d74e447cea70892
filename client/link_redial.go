package client

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// One address can stand for several nodes, as that of a load balancer or a Kubernetes Service does. A dial that is passed
// to a dead node hangs, and the kernel's retransmissions go to the same node. Only a new dial can reach another one.

const (
	// On a fast network, a dial that hangs is repeated quickDials times, every quickDialAfter. After a cluster's silence
	// has been detected, only half a second of a fail-over remains for them.
	quickDials     = 8
	quickDialAfter = 50 * time.Millisecond
	// slowDialAfter is the interval of further dials.
	slowDialAfter = 500 * time.Millisecond
	// repeatedDialTimeout bounds the number of open dials. The first dial has no such limit, so a slow network works.
	repeatedDialTimeout = time.Second
)

// redialer tells a dial that hangs from a long round trip, because firewalls and proxies limit the rate of a client's
// dials. It is safe for concurrent use.
type redialer struct {
	roundTrip atomic.Int64 // the nanoseconds that the latest successful dial took, or 0
}

// interval returns how long to wait for an answer after n repetitions.
func (d *redialer) interval(n int) time.Duration {
	roundTrip := time.Duration(d.roundTrip.Load())
	switch {
	case n >= quickDials:
		return max(slowDialAfter, 2*roundTrip)
	case roundTrip == 0:
		return nextAddressAfter
	}
	return max(quickDialAfter, 2*roundTrip)
}

// dial repeats a dial that hangs, without ending it. It returns the first connection or refusal, or else the error of
// the first dial.
func (d *redialer) dial(ctx context.Context, dial dialFunc, addr string) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
		took time.Duration
	}
	timedDial := func(ctx context.Context) result {
		began := time.Now()
		nc, err := dial(ctx, addr)
		return result{nc, err, time.Since(began)}
	}
	first := make(chan result)
	dialing, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	var dials sync.WaitGroup
	defer func() {
		cancel()
		close(done)
		dials.Wait()
	}()
	report := func(r result) {
		select {
		case first <- r:
		case <-done:
			if r.err == nil {
				r.conn.Close()
			}
		}
	}
	dials.Go(func() { report(timedDial(dialing)) })
	for n := 0; ; n++ {
		select {
		case r := <-first:
			if r.err == nil {
				d.roundTrip.Store(max(int64(r.took), 1)) // a coarse clock can measure 0
			}
			return r.conn, r.err
		case <-time.After(d.interval(n)):
		}
		dials.Go(func() {
			ctx, cancel := context.WithTimeout(dialing, repeatedDialTimeout)
			defer cancel()
			if r := timedDial(ctx); r.err == nil || connectionRefused(r.err) {
				report(r)
			}
		})
	}
}
