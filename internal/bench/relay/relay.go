// Package relay provides a TCP proxy on the loopback whose connections a benchmark can cut.
package relay

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
)

// Relay is a proxy between clients and a broker. It is safe for concurrent use.
type Relay struct {
	listener net.Listener
	dial     func() (net.Conn, error)
	carrying sync.WaitGroup

	mu    sync.Mutex
	down  bool
	lines []*connection
}

// connection is one proxied connection.
type connection struct{ client, broker *net.TCPConn }

// Open starts a relay that forwards connections from its Addr to the address to.
func Open(to string) (*Relay, error) {
	return OpenWith(func() (net.Conn, error) { return net.Dial("tcp", to) })
}

// OpenWith is like Open, with a function that makes a TCP connection to the broker.
func OpenWith(dial func() (net.Conn, error)) (*Relay, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("bench: relay: %w", err)
	}
	r := &Relay{listener: listener, dial: dial}
	r.carrying.Go(func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return // closed
			}
			r.carrying.Go(func() { r.carry(c.(*net.TCPConn)) })
		}
	})
	return r, nil
}

// Addr returns the address to which clients connect.
func (r *Relay) Addr() string { return r.listener.Addr().String() }

func (r *Relay) carry(c *net.TCPConn) {
	b, err := r.dial()
	if err != nil { // the broker is down
		Reset(c)
		return
	}
	line := &connection{client: c, broker: b.(*net.TCPConn)}
	if !r.add(line) {
		line.cut()
		return
	}
	var answers sync.WaitGroup
	answers.Go(func() {
		io.Copy(line.client, line.broker)
		line.cut()
	})
	io.Copy(line.broker, line.client)
	line.cut()
	answers.Wait()
	r.remove(line)
}

// cut resets both sides of the connection. Data in flight is lost.
func (l *connection) cut() {
	Reset(l.client)
	Reset(l.broker)
}

// Reset closes c with a TCP reset.
func Reset(c *net.TCPConn) {
	c.SetLinger(0)
	c.Close()
}

func (r *Relay) add(l *connection) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.down {
		r.lines = append(r.lines, l)
	}
	return !r.down
}

func (r *Relay) remove(l *connection) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lines = slices.DeleteFunc(r.lines, func(other *connection) bool { return other == l })
}

// Cut cuts a random connection, and reports whether there was one.
func (r *Relay) Cut(random *rand.Rand) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.lines) == 0 {
		return false
	}
	r.lines[random.IntN(len(r.lines))].cut()
	return true
}

// Down cuts all connections, and resets new ones until Up is called.
func (r *Relay) Down() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.down = true
	for _, l := range r.lines {
		l.cut()
	}
}

// Up ends the outage that Down has begun. It must not run concurrently with Close.
func (r *Relay) Up() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.down = false
}

// Close cuts all connections and refuses new ones.
func (r *Relay) Close() {
	r.listener.Close()
	r.Down()
	r.carrying.Wait()
}
