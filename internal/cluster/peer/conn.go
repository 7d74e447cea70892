package peer

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
)

const (
	readBufferBytes = 64 << 10
	tlsRecordBytes  = 16 << 10
	// frameStartBytes is the part of a frame that does not count as progress, because it may arrive even if the network
	// drops large packets.
	frameStartBytes = 16 << 10
)

// Stream is the bytes of a connection. Without TLS it is a *net.TCPConn.
type Stream interface {
	net.Conn
	CloseWrite() error
	SetLinger(seconds int) error
}

// Conn is a connection that has passed the handshake. It has no deadlines until its owner sets some. A frame is a u32
// length and that many bytes. A Relay or Console has no frames, and its owner uses Stream directly.
type Conn struct {
	Stream
	Remote Hello // what the other node has said
	// OnProgress, if set, is called by Receive while a large frame arrives. totalBytes grows with each call.
	OnProgress func(totalBytes int64)

	progressBytes int64
	maxFrameBytes int
	in            *bufio.Reader

	sending sync.Mutex
	length  [4]byte
	parts   net.Buffers
	out     *bufio.Writer // with TLS, it puts a frame's length into the same record as its first bytes
}

// Send writes one frame that consists of parts, without copying them. It is safe for concurrent use. After an error the
// connection must be closed.
func (c *Conn) Send(parts ...[]byte) error {
	n := 0
	for _, part := range parts {
		n += len(part)
	}
	if n > c.maxFrameBytes {
		return fmt.Errorf("peer: a frame for node %s has %d bytes, and the limit is %d", c.Remote.Node, n, c.maxFrameBytes)
	}
	c.sending.Lock()
	defer c.sending.Unlock()
	binary.LittleEndian.PutUint32(c.length[:], uint32(n))
	c.parts = append(append(c.parts[:0], c.length[:]), parts...)
	unsent := c.parts
	if _, ok := c.Stream.(encrypted); !ok {
		_, err := unsent.WriteTo(c.Stream)
		return err
	}
	if c.out == nil {
		c.out = bufio.NewWriterSize(c.Stream, tlsRecordBytes)
	}
	_, _ = unsent.WriteTo(c.out) // Flush repeats the error
	return c.out.Flush()
}

// Receive returns the next frame. It reuses buf if that has the capacity. Only one goroutine may call it. The error is
// io.EOF if the other node has closed the connection between two frames. After an error the connection must be closed.
func (c *Conn) Receive(buf []byte) ([]byte, error) {
	if c.in == nil {
		c.in = bufio.NewReaderSize(c.Stream, readBufferBytes)
	}
	length, err := c.in.Peek(4)
	if err != nil {
		return nil, cutOff(err, len(length) > 0)
	}
	n := binary.LittleEndian.Uint32(length)
	if uint64(n) > uint64(c.maxFrameBytes) {
		return nil, fmt.Errorf("peer: a frame from node %s has %d bytes, and the limit is %d",
			c.Remote.Node, n, c.maxFrameBytes)
	}
	_, _ = c.in.Discard(4)
	buf = slices.Grow(buf[:0], int(n))[:n]
	for got := 0; got < len(buf); {
		more, err := io.ReadAtLeast(c.in, buf[got:], 1)
		if err != nil {
			return nil, cutOff(err, true)
		}
		if got += more; got > frameStartBytes && c.OnProgress != nil {
			c.progressBytes += int64(more)
			c.OnProgress(c.progressBytes)
		}
	}
	return buf, nil
}

func cutOff(err error, withinFrame bool) error {
	if err == io.EOF && withinFrame {
		return io.ErrUnexpectedEOF
	}
	return err
}
