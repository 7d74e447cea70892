package locator

import (
	"cmp"
	"context"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// One address can stand for several nodes, as that of a load balancer or a Kubernetes Service does. A dial that is
// passed to a dead node hangs, and the kernel's retransmissions go to the same node. Only a new dial can reach another
// one.

const (
	// On a fast network, a dial that hangs is repeated quickDials times, every quickDialAfter. After a cluster's
	// silence has been detected, only half a second of a fail-over remains for them.
	quickDials     = 8
	quickDialAfter = 50 * time.Millisecond
	// slowDialAfter is the interval of further dials.
	slowDialAfter = 500 * time.Millisecond
	// repeatedDialTimeout bounds the number of open dials. The first dial has no such limit, so a slow network works.
	repeatedDialTimeout = time.Second

	// dialTurns and greetingTurns exceed how often a goroutine must be scheduled for a dial, and for a dial with TLS
	// and HELLO.
	dialTurns     = 4
	greetingTurns = 20
)

// redialer tells a dial that hangs from a long round trip, because firewalls and proxies limit the rate of a client's
// dials. It is safe for concurrent use.
type redialer struct {
	roundTrip atomic.Int64 // of the latest successful dial, in nanoseconds, or 0
	yield     func()       // nil means runtime.Gosched
}

// interval returns how long to wait for an answer after n repetitions.
func (d *redialer) interval(n int) time.Duration {
	roundTrip := time.Duration(d.roundTrip.Load())
	switch {
	case n >= quickDials:
		return max(slowDialAfter, 2*roundTrip)
	case roundTrip == 0:
		return NextAddressAfter
	}
	return max(quickDialAfter, 2*roundTrip)
}

// dial repeats a dial that hangs, without ending it. It returns the first connection or refusal, or else the error of
// the first dial.
func (d *redialer) dial(ctx context.Context, dial DialFunc, addr string) (net.Conn, error) {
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
	first := make(chan result, 1)
	dialing, cancel := context.WithCancel(ctx)
	var dials sync.WaitGroup
	report := func(r result) {
		select {
		case first <- r:
			cancel()
		default:
			if r.err == nil {
				r.conn.Close()
			}
		}
	}
	dials.Go(func() { report(timedDial(dialing)) })
	for n := 0; d.outwait(dialing, d.interval(n), dialTurns); n++ {
		dials.Go(func() {
			ctx, cancel := context.WithTimeout(dialing, repeatedDialTimeout)
			defer cancel()
			if r := timedDial(ctx); r.err == nil || IsConnectionRefused(r.err) {
				report(r)
			}
		})
	}
	dials.Wait()
	r := <-first
	if r.err == nil {
		// The dial's duration includes the wait for CPU time, which is long while a process starts. A coarse clock can
		// also measure 0.
		d.roundTrip.Store(int64(cmp.Or(kernelRoundTrip(r.conn), r.took, 1)))
	}
	return r.conn, r.err
}

// outwait waits for a time, and reports whether ctx has lasted as long. At the end of that time, it lets the other
// goroutines run for some turns. A process that is short of CPU time thus reads an answer before it blames the peer.
func (d *redialer) outwait(ctx context.Context, wait time.Duration, turns int) bool {
	const turnTime = time.Millisecond
	yield := d.yield
	if yield == nil {
		yield = runtime.Gosched
	}
	for lasts := pause(ctx, wait-time.Duration(turns)*turnTime); lasts && turns > 0; turns-- {
		yield()
		lasts = pause(ctx, turnTime)
	}
	return ctx.Err() == nil
}
