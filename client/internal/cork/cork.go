// Package cork leaves bytes in the kernel, which sends them if the process dies. It works only on Linux, which holds
// such bytes for 200 ms.
package cork

import (
	"errors"
	"io"
	"net"
	"sync/atomic"
)

// ErrNotHeld means that the kernel has sent the bytes at once, as it does if a filter redirects the socket's data.
var ErrNotHeld = errors.New("the kernel does not hold corked bytes")

// Conn is a TCP connection that can hold back its latest write. Deposit and Replace write through a stream, which is the
// Conn itself or a TLS connection on top of it. One goroutine may read while another calls the other methods.
type Conn struct {
	*net.TCPConn
	revokes           atomic.Bool // the next write is a revocation
	revocation        []byte      // on the wire; only Write uses it, and a TLS connection serializes its calls
	heldBytes         int         // the size of a deposit on the wire
	escaped           bool
	writesSinceEscape int // each has heldBytes, and the first is the revocation
}

// Write implements net.Conn. During Replace, it keeps the revocation until the new deposit is written.
func (c *Conn) Write(b []byte) (int, error) {
	switch revocation := c.revocation; {
	case len(revocation) > 0:
		c.revocation = revocation[:0]
		return c.writeTwoSegments(revocation, b)
	case c.revokes.Swap(false):
		c.revocation = append(revocation, b...)
		return len(b), nil
	}
	return c.TCPConn.Write(b)
}

// Deposit leaves the first deposit in the kernel. It returns ErrNotHeld or the error of a system call.
func (c *Conn) Deposit(stream io.Writer, deposit []byte) (err error) {
	if err := c.cork(); err != nil {
		return err
	}
	if _, err := stream.Write(deposit); err != nil {
		return err
	}
	c.heldBytes, err = c.unsentBytes()
	if err == nil && c.heldBytes == 0 {
		return ErrNotHeld
	}
	return err
}

// Replace sends the current deposit and its revocation in one segment, and leaves a new deposit. All have one size.
//
// The new deposit sends that segment, because a cork holds only the last one. One system call carries both frames, and
// only when the socket has room for both. While Replace waits for that room, the current deposit stays the last frame.
// A kill inside the call can still leave the revocation as the last frame.
func (c *Conn) Replace(stream io.Writer, revocation, deposit []byte) error {
	c.noteEscape()
	c.revokes.Store(true)
	if _, err := stream.Write(revocation); err != nil {
		return err
	}
	if _, err := stream.Write(deposit); err != nil {
		return err
	}
	c.writesSinceEscape += 2
	return nil
}

func (c *Conn) noteEscape() {
	switch n, err := c.unacknowledgedBytes(); {
	case err != nil || c.heldBytes == 0:
	case n == 0:
		c.escaped, c.writesSinceEscape = true, 0
	case n <= (c.writesSinceEscape-1)*c.heldBytes:
		c.escaped = false
	}
}

// Discard closes the connection without sending the deposit. It reports whether the peer has acknowledged a deposit, but
// not its revocation. That happens if the process pauses for longer than the kernel holds the bytes.
func (c *Conn) Discard() (escaped bool) {
	c.noteEscape()
	_ = c.SetLinger(0) // it fails only if the socket is already closed
	c.Close()
	return c.escaped
}
