package bench

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// FrameConn is a connection that sends and reads protocol frames directly, without a client.Client.
type FrameConn struct {
	conn    net.Conn
	in      *bufio.Reader
	out     []byte
	id      uint64         // the ID of the last request
	body    []byte         // the body of the last answer
	refused *atomic.Uint64 // counts refused requests; if nil, a refusal is an error
}

// Call makes one request. The decoded answer is valid until the next request.
func (c *FrameConn) Call(op protocol.Opcode, request, answer protocol.Body) error {
	return c.askAll(op, 1,
		func(_ int, dst []byte) []byte { return request.Append(dst) },
		func(_ int, body []byte) error { return answer.Decode(body) })
}

// Close closes the connection.
func (c *FrameConn) Close() error { return c.conn.Close() }

// sendAll sends n requests at once.
func (c *FrameConn) sendAll(op protocol.Opcode, n int, request func(i int, dst []byte) []byte) error {
	c.out = c.out[:0]
	for i := range n {
		c.id++
		at := len(c.out)
		c.out = request(i, protocol.BeginFrame(c.out, protocol.Header{Opcode: op, RequestID: c.id}))
		protocol.EndFrame(c.out, at)
	}
	c.conn.SetDeadline(time.Now().Add(heartbeatPatience))
	if _, err := c.conn.Write(c.out); err != nil {
		return fmt.Errorf("bench: %s: %w", op, err)
	}
	return nil
}

// askAll sends n requests at once and waits for all answers. The answers may come in any order; answer may be nil.
func (c *FrameConn) askAll(op protocol.Opcode, n int, request func(i int, dst []byte) []byte, answer func(i int, body []byte) error) error {
	from := c.id + 1
	if err := c.sendAll(op, n, request); err != nil {
		return err
	}
	for range n {
		h, err := c.readAnswer(op)
		switch {
		case err != nil:
			return err
		case h.RequestID < from || h.RequestID > c.id:
			return fmt.Errorf("bench: %s, requests %d to %d, had an answer to %d", op, from, c.id, h.RequestID)
		case h.Status == protocol.OK && answer != nil:
			if err := answer(int(h.RequestID-from), c.body); err != nil {
				return fmt.Errorf("bench: answer to %s: %w", op, err)
			}
		}
	}
	return nil
}

// readAnswer reads the next answer to a request of type op, and skips pushed frames. It may run beside sendAll.
func (c *FrameConn) readAnswer(op protocol.Opcode) (protocol.Header, error) {
	for {
		h, err := c.read()
		switch {
		case err != nil:
			return h, fmt.Errorf("bench: answer to %s: %w", op, err)
		case h.Opcode == protocol.OpGoodbye:
			return h, closedByBroker(h.Status)
		case h.Flags&protocol.FlagPush != 0:
			continue
		case h.Status != protocol.OK && c.refused != nil:
			c.refused.Add(1)
		case h.Status != protocol.OK:
			return h, fmt.Errorf("bench: %w", &client.StatusError{Op: client.Op(op), Status: client.Status(h.Status)})
		}
		return h, nil
	}
}

// read reads a frame. It returns the header and stores the body in c.body.
func (c *FrameConn) read() (protocol.Header, error) {
	head, err := c.in.Peek(protocol.HeaderBytes)
	if err != nil {
		return protocol.Header{}, err
	}
	h, err := protocol.ParseHeader(head)
	if err != nil {
		return h, err
	}
	c.in.Discard(protocol.HeaderBytes)
	if cap(c.body) < int(h.BodyLen) {
		c.body = make([]byte, h.BodyLen)
	}
	c.body = c.body[:h.BodyLen]
	_, err = io.ReadFull(c.in, c.body)
	return h, err
}

// closedByBroker returns the error for a connection that received a GOODBYE.
func closedByBroker(status protocol.Status) error {
	why := "the broker closes a connection"
	if status == protocol.TooManyConnections {
		why = "the broker's limit of open files (ulimit -n) is too low for so many connections"
	}
	return fmt.Errorf("bench: %s: %w", why, &client.StatusError{Op: client.Op(protocol.OpGoodbye), Status: client.Status(status)})
}
