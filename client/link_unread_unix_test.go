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

// starvedSocket reads the answers to both HELLOs, and then nothing until resume is closed.
type starvedSocket struct {
	*net.TCPConn
	reads  int
	resume chan struct{}
}

func (s *starvedSocket) Read(b []byte) (int, error) {
	if s.reads++; s.reads > 2 {
		<-s.resume
	}
	return s.TCPConn.Read(b)
}

// starvedReader is a client that has not yet handled a DRAIN push and the answer behind it.
type starvedReader struct {
	conn     *conn
	arrived  time.Time      // the frames had arrived by this time
	outageAt chan time.Time // the time that the client gives to the DRAIN
	resume   func()         // lets the reader go on, and waits for the answer
}

// withStarvedReader runs a test twice: with the frames in the socket, and with the frames in the read buffer.
func withStarvedReader(t *testing.T, test func(*testing.T, starvedReader)) {
	for _, place := range []string{"socket", "read buffer"} {
		t.Run(place, func(t *testing.T) {
			answered := make(chan struct{})
			addr := serveOverTCP(t, func(broker *peer, r request) {
				broker.push(protocol.OpQueuesChanged, protocol.OK, &protocol.QueuesChanged{Topic: "t"})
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
			r := starvedReader{conn: c.link.conn, outageAt: make(chan time.Time, 1)}
			handlingPush, pushHandled := make(chan struct{}), make(chan struct{})
			c.link.onPush = func(op protocol.Opcode, _ []byte, sentAfter time.Time) {
				if op == protocol.OpDrain {
					r.outageAt <- sentAfter
					return
				}
				close(handlingPush)
				<-pushHandled
			}
			read, handle := sync.OnceFunc(func() { close(socket.resume) }), sync.OnceFunc(func() { close(pushHandled) })
			defer handle()
			defer read()

			stats := going(func() error { _, err := c.stats(t.Context()); return err })
			<-answered
			testwait.Until(t, "the answer has arrived", func() bool { return hasUnreadBytes(socket) })
			r.arrived = time.Now()
			if place == "read buffer" {
				read()
				<-handlingPush
			}
			r.resume = func() { read(); handle(); ok(t, stats()) }
			test(t, r)
		})
	}
}

// runWatchdogAfter runs the watchdog twice after the given time.
func (r starvedReader) runWatchdogAfter(t *testing.T, at time.Time) {
	testwait.Until(t, "the time has passed", func() bool { return time.Now().After(at) })
	r.conn.checkAlive()
	r.conn.checkAlive()
}

// Closing a healthy connection starts the close grace of its sessions, which a starved process is likely to miss.
func TestWatchdogKeepsAConnectionWhoseAnswerWaitsForThisProcess(t *testing.T) {
	withStarvedReader(t, func(t *testing.T, r starvedReader) {
		stallTimeout := &r.conn.link.stallTimeout
		stallTimeout.Store(int64(time.Millisecond))
		r.runWatchdogAfter(t, time.Now().Add(time.Millisecond))
		select {
		case <-r.conn.dead:
			t.Fatalf("the client closed the connection: %v", r.conn.err)
		default:
		}
		stallTimeout.Store(int64(time.Hour))
		r.conn.watchdog.Stop()
		r.resume()
	})
}

// The session timeout counts from this time, so a late one would keep handlers running after the session has ended.
func TestDrainThatWaitedForThisProcessIsDatedBeforeItsArrival(t *testing.T) {
	withStarvedReader(t, func(t *testing.T, r starvedReader) {
		r.runWatchdogAfter(t, r.arrived)
		r.resume()
		if at := <-r.outageAt; at.After(r.arrived) {
			t.Errorf("the DRAIN is dated %v after its arrival", at.Sub(r.arrived))
		}
	})
}
