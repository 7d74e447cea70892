//go:build unix

package client

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// starvedSocket reads the answer to HELLO, and then nothing until resume is closed.
type starvedSocket struct {
	*net.TCPConn
	greeted bool
	resume  chan struct{}
}

func (s *starvedSocket) Read(b []byte) (int, error) {
	if s.greeted {
		<-s.resume
	}
	s.greeted = true
	return s.TCPConn.Read(b)
}

// Closing a healthy connection starts the close grace of its sessions, which a starved process is likely to miss.
func TestWatchdogKeepsAConnectionWhoseAnswerWaitsForThisProcess(t *testing.T) {
	for _, place := range []string{"socket", "read buffer"} {
		t.Run(place, func(t *testing.T) {
			answered := make(chan struct{})
			addr := serveOverTCP(t, func(broker *peer, r request) {
				broker.push(protocol.OpDrain, protocol.OK, nil)
				broker.answer(r, protocol.OK, &protocol.StatsAnswer{})
				close(answered)
			})
			socket := &starvedSocket{resume: make(chan struct{})}
			c, err := Dial(t.Context(), addr, Options{StallTimeout: time.Hour, Dialer: func(context.Context, string) (net.Conn, error) {
				tcp, err := net.Dial("tcp", addr)
				socket.TCPConn, _ = tcp.(*net.TCPConn)
				return socket, err
			}})
			ok(t, err)
			defer c.Close()
			conn, handlingPush, pushHandled := c.link.conn, make(chan struct{}), make(chan struct{})
			c.link.onOutage = func(time.Time, time.Duration) { close(handlingPush); <-pushHandled }
			read, handle := sync.OnceFunc(func() { close(socket.resume) }), sync.OnceFunc(func() { close(pushHandled) })
			defer handle()
			defer read()

			stats := going(func() error { _, err := c.Stats(t.Context()); return err })
			<-answered
			testwait.Until(t, "the answer has arrived", func() bool { return hasUnreadBytes(socket) })
			if place == "read buffer" {
				read()
				<-handlingPush
			}
			c.link.stallTimeout.Store(int64(time.Millisecond))
			began := time.Since(conn.born)
			testwait.Until(t, "the watchdog has run after the timeout", func() bool {
				expired := time.Since(conn.born) > began+time.Millisecond
				conn.checkAlive()
				return expired
			})
			select {
			case <-conn.dead:
				t.Fatalf("the client closed the connection: %v", conn.err)
			default:
			}
			c.link.stallTimeout.Store(int64(time.Hour))
			conn.watchdog.Stop()
			read()
			handle()
			ok(t, stats())
		})
	}
}
