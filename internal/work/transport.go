package work

import (
	"bufio"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"time"
)

// transport carries the lines to and from a persistent child.
type transport interface {
	io.ReadWriter
	// closeInput ends the stream to the child.
	closeInput()
	// bytesRead returns how many of the written bytes the child had read when it exited. lastLine is the offset of the
	// last written line. Unless exact is true, the child may have read less.
	bytesRead(written, lastLine int64) (n int64, exact bool)
	close()
}

// awaitTransport returns the transport that the child uses first. It returns the descriptors if the child exits before.
func (p *process) awaitTransport() transport {
	d := &descriptors{Reader: bufio.NewReader(p.reports), process: p}
	peeked := make(chan struct{})
	go func() {
		defer close(peeked)
		if _, err := d.Peek(1); err == nil {
			p.socket.close()
		}
	}()
	defer p.socket.close()
	if c := p.socket.accept(); c != nil {
		return c
	}
	<-peeked
	return d
}

// descriptors is the transport over descriptors 3 and 4.
type descriptors struct {
	*bufio.Reader
	process *process
}

func (d *descriptors) Write(b []byte) (int, error) { return d.process.input.Write(b) }
func (d *descriptors) closeInput()                 { d.process.input.Close() }
func (d *descriptors) close()                      {} // the process owns the pipes

func (d *descriptors) bytesRead(written, _ int64) (int64, bool) {
	unread, _ := io.Copy(io.Discard, d.process.unread)
	return written - unread, true
}

// connection is the transport over the socket.
type connection struct {
	conn       *net.UnixConn
	output     outputPipe
	unwatch    func() bool
	writeReset bool
}

func (c *connection) Read(b []byte) (int, error) { return c.output.Read(b) }
func (c *connection) closeInput()                { c.conn.CloseWrite() }

func (c *connection) Write(b []byte) (int, error) {
	n, err := c.conn.Write(b)
	c.writeReset = c.writeReset || errors.Is(err, syscall.ECONNRESET)
	return n, err
}

// bytesRead relies on Linux, which resets a connection that is closed with unread data. The amount is not known.
func (c *connection) bytesRead(written, lastLine int64) (int64, bool) {
	io.Copy(io.Discard, c)
	if c.output.reset || c.writeReset {
		return lastLine, false
	}
	return written, true
}

func (c *connection) close() {
	c.unwatch()
	c.conn.Close()
}

// outputPipe is the parent's end of a pipe or connection that a child writes to.
type outputPipe struct {
	file interface {
		io.ReadCloser
		syscall.Conn
		SetReadDeadline(time.Time) error
	}
	drained int  // bytes read after finish
	reset   bool // a read has returned ECONNRESET
}

// maxPipeBytes is the capacity of the largest pipe that an unprivileged process can make.
const maxPipeBytes = 1 << 20

// longAgo is a deadline that ends all waiting.
var longAgo = time.Unix(1, 0)

// finish makes Read return io.EOF after the bytes that are in the pipe, even if another process still holds it open.
func (o *outputPipe) finish() { o.file.SetReadDeadline(longAgo) }

func (o *outputPipe) Read(b []byte) (int, error) {
	n, err := o.file.Read(b)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		n, err = o.drain(b)
	}
	o.reset = o.reset || errors.Is(err, syscall.ECONNRESET)
	return n, err
}

// drain reads without blocking.
func (o *outputPipe) drain(b []byte) (n int, err error) {
	if raw, failed := o.file.SyscallConn(); failed == nil && o.drained < maxPipeBytes {
		raw.Control(func(fd uintptr) { n, err = syscall.Read(int(fd), b) })
	}
	switch {
	case err == syscall.ECONNRESET:
		return 0, err
	case n <= 0:
		return 0, io.EOF
	}
	o.drained += n
	return n, nil
}
