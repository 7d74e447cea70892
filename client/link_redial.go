package client

import (
	"context"
	"net"
	"sync"
	"time"
)

// One address can stand for several nodes, as that of a load balancer or a Kubernetes Service does. A dial that is passed
// to a dead node hangs, and the kernel's retransmissions go to the same node. Only a new dial can reach another one.

const (
	// A dial that hangs is repeated quickDials times, every quickDialAfter. After a cluster's silence has been detected,
	// only half a second of a fail-over remains for them.
	quickDials     = 8
	quickDialAfter = 50 * time.Millisecond
	// slowDialAfter is the interval of further dials.
	slowDialAfter = 500 * time.Millisecond
	// repeatedDialTimeout bounds the number of open dials. The first dial has no such limit, so a slow network works.
	repeatedDialTimeout = time.Second
)

// dialRepeatedly repeats a dial that hangs, without ending it. It returns the first connection or refusal, or else the
// error of the first dial.
func dialRepeatedly(ctx context.Context, dial dialFunc, addr string) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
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
	report := func(nc net.Conn, err error) {
		select {
		case first <- result{nc, err}:
		case <-done:
			if err == nil {
				nc.Close()
			}
		}
	}
	dials.Go(func() { report(dial(dialing, addr)) })
	for n := 0; ; n++ {
		wait := quickDialAfter
		if n >= quickDials {
			wait = slowDialAfter
		}
		select {
		case r := <-first:
			return r.conn, r.err
		case <-time.After(wait):
		}
		dials.Go(func() {
			ctx, cancel := context.WithTimeout(dialing, repeatedDialTimeout)
			defer cancel()
			if nc, err := dial(ctx, addr); err == nil || connectionRefused(err) {
				report(nc, err)
			}
		})
	}
}
