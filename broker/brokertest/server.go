// Package brokertest runs a real broker inside a test, without a network. Most tests need one call:
//
//	c := brokertest.Start(t)
//
// A test that needs several clients or its own options serves a broker.Engine with [New]. Both forms also work inside a
// testing/synctest bubble, where time is fake:
//
//	synctest.Test(t, func(t *testing.T) {
//		e, err := broker.Open(broker.Options{
//			Dir: t.TempDir(), IO: broker.IOStaged, Fsync: broker.SyncNever, Clock: brokertest.NewClock(),
//		})
//		s := brokertest.New(e)
//		defer e.Close()
//		defer s.Close()
//		c, err := client.Dial(ctx, "broker", client.Options{Dialer: s.Dial})
//		...
//	})
//
// Create and close the engine, the server and the clients inside the bubble. State that a library keeps for the whole
// process must be created outside of it, so a test whose producer compresses must compress once in TestMain. Drop and
// Hold simulate lost and delayed frames.
package brokertest

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/protocol"
)

// Direction says whether a frame goes to the broker or to a client.
type Direction uint8

const (
	ToBroker Direction = iota
	ToClients
)

// Server runs one event loop of an engine on one goroutine. Each connection is a net.Pipe with a reading and a writing
// goroutine. The exported methods are safe for concurrent use, but the engine must not call them.
type Server struct {
	loop  *broker.Loop
	kick  chan struct{} // signals that the loop has work; its capacity is 1
	woken atomic.Bool   // the engine has asked for a call of Loop.Wake
	over  sync.WaitGroup

	mu     sync.Mutex
	todo   []func() // functions to run on the loop's goroutine
	conns  map[*conn]struct{}
	rules  map[rule]*fate
	closed bool
}

type rule struct {
	to Direction
	op protocol.Opcode
}

// fate says what happens to the frames that match a rule.
type fate struct {
	drop int // number of further frames to drop; negative for all
	hold bool
	held []func() // functions that deliver the held frames, oldest first
}

// New starts to serve e. The caller must close the Server, and then the engine.
func New(e *broker.Engine) *Server {
	s := &Server{kick: make(chan struct{}, 1), conns: map[*conn]struct{}{}, rules: map[rule]*fate{}}
	s.loop = e.NewLoop(func() {
		s.woken.Store(true)
		s.poke()
	})
	s.over.Go(s.run)
	return s
}

// Dial opens a connection, and can be used as client.Options.Dialer. It ignores the address.
func (s *Server) Dial(ctx context.Context, addr string) (net.Conn, error) {
	ours, theirs := net.Pipe()
	c := &conn{server: s, pipe: ours, output: make(chan struct{}, 1)}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, errors.New("brokertest: closed")
	}
	s.conns[c] = struct{}{}
	s.todo = append(s.todo, func() { s.loop.Open(c) })
	s.over.Go(c.read)
	s.over.Go(c.write)
	return theirs, nil
}

// CutAll breaks every connection. Clients may dial again at once.
func (s *Server) CutAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.pipe.Close()
	}
}

// Drain announces a graceful shutdown to the clients, as a broker does at SIGTERM.
func (s *Server) Drain() { s.post(s.loop.Drain) }

// Close breaks every connection and refuses new ones. It returns when the engine has handled the closes and every
// goroutine has ended.
func (s *Server) Close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.CutAll()
	s.poke()
	s.over.Wait()
}

// Drop discards the next n frames with the opcode op in one direction. If n is negative, it discards all of them until
// Pass is called.
func (s *Server) Drop(to Direction, op protocol.Opcode, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fate(to, op).drop = n
}

// Hold delays the frames with the opcode op in one direction until Pass is called. Other frames overtake them.
func (s *Server) Hold(to Direction, op protocol.Opcode) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fate(to, op).hold = true
}

// Pass ends the effect of Drop and Hold, and delivers the held frames whose connections are still open.
func (s *Server) Pass(to Direction, op protocol.Opcode) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.fate(to, op)
	delete(s.rules, rule{to, op})
	s.todo = append(s.todo, f.held...)
	s.poke()
}

func (s *Server) fate(to Direction, op protocol.Opcode) *fate {
	f := s.rules[rule{to, op}]
	if f == nil {
		f = &fate{}
		s.rules[rule{to, op}] = f
	}
	return f
}

// passes reports whether a frame may be delivered now. If the frame is held, Pass has goOn called later. The caller
// holds s.mu.
func (s *Server) passes(to Direction, op protocol.Opcode, goOn func()) bool {
	f := s.rules[rule{to, op}]
	switch {
	case f == nil:
		return true
	case f.drop != 0:
		f.drop = max(f.drop-1, -1)
		return false
	case f.hold:
		f.held = append(f.held, goOn)
		return false
	}
	return true
}

func (s *Server) poke() {
	select {
	case s.kick <- struct{}{}:
	default:
	}
}

// post queues f to run on the loop's goroutine.
func (s *Server) post(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.todo = append(s.todo, f)
	s.poke()
}

// run is the loop's goroutine. Each round runs the posted functions, calls Wake if the engine has asked for it, and
// flushes the output.
func (s *Server) run() {
	for range s.kick {
		s.mu.Lock()
		todo := s.todo
		s.todo = nil
		over := s.closed && len(s.conns) == 0 && len(todo) == 0
		s.mu.Unlock()
		if over {
			return
		}
		for _, f := range todo {
			f()
		}
		if s.woken.Swap(false) {
			s.loop.Wake()
			s.everyConn((*conn).retry)
		}
		s.everyConn((*conn).flush)
	}
}

func (s *Server) everyConn(do func(*conn)) {
	s.mu.Lock()
	list := slices.Collect(maps.Keys(s.conns))
	s.mu.Unlock()
	for _, c := range list {
		do(c)
	}
}
