package netserver

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// Shutdown stops the server gracefully. It refuses new connections with DRAINING, and calls Drain on every Handler.
// When no answer is owed and all output is sent, or ctx ends, each connection gets a GOODBYE with DRAINING. The server
// stops when the clients have closed their connections or timed out. Shutdown returns ctx's error if ctx ends first.
func (s *Server) Shutdown(ctx context.Context) error {
	s.draining.Store(true)
	for _, l := range s.allLoops() {
		l.execute(l.onDrain)
	}
	err := s.await(ctx, func() bool {
		for _, l := range s.allLoops() {
			if !l.drained.Load() {
				return false
			}
		}
		return true
	})
	s.streams.closeUnopened()
	s.sayGoodbye(protocol.Draining, "the broker is stopping")
	if err == nil {
		err = s.await(ctx, func() bool { return s.open.Load() == 0 })
	}
	s.stop()
	return err
}

// await waits until ok returns true, and checks it after each poke. It also returns nil if the server has ended.
func (s *Server) await(ctx context.Context, ok func() bool) error {
	for !ok() {
		select {
		case <-s.poked:
		case <-s.done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// poke makes a running Shutdown check its condition again. The caller must have made its change before.
func (s *Server) poke() {
	if s.draining.Load() {
		select {
		case s.poked <- struct{}{}:
		default:
		}
	}
}

// onDrain starts the graceful shutdown of a loop.
func (l *loop) onDrain() {
	if l.draining {
		return
	}
	l.enter()
	defer l.leave()
	l.draining = true
	if l.handler != nil {
		l.call(nil, "Drain", l.handler.Drain)
	}
	l.raisePace(paceFast)
}

// checkDrained records whether the loop owes no answers and has no unsent output. It runs at the end of each entry
// during a shutdown. New requests can make the result false again, and Shutdown uses each loop's latest result.
func (l *loop) checkDrained() {
	pending := 0
	if l.handler != nil {
		l.call(nil, "Pending", func() { pending = l.handler.Pending() })
	}
	drained := pending == 0
	for _, p := range l.watched {
		drained = drained && p.wire.buffered() == 0
	}
	l.drained.Store(drained)
	if drained {
		l.server.poke()
	}
}

// sayGoodbye ends every connection with a GOODBYE that has the given status and reason.
func (s *Server) sayGoodbye(status protocol.Status, why string) {
	for _, l := range s.allLoops() {
		l.execute(func() {
			l.enter()
			defer l.leave()
			for _, p := range l.peers {
				l.fail(p, status, why)
			}
		})
	}
}
