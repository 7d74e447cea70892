package bench

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// heartbeatRate is in heartbeats per second. It yields a p99 within seconds and adds no real load.
	heartbeatRate = 100
	// heartbeatPatience is a generous timeout for one answer.
	heartbeatPatience = 30 * time.Second
)

// besideHeartbeats begins the run and calls work. Meanwhile it measures the latency of heartbeats in the lane
// "heartbeat", using a separate session on an otherwise idle connection.
func (run *Run) besideHeartbeats(ctx context.Context, c *client.Client, work func() error) error {
	group := run.Group + "-heartbeats"
	if err := c.CreateGroup(ctx, group, client.GroupRules{}); err != nil {
		return fmt.Errorf("bench: group %s: %w", group, err)
	}
	s, err := c.Register(ctx, group, client.RegisterOptions{})
	if err != nil {
		cleanUpGroup(ctx, c, group, nil)
		return fmt.Errorf("bench: group %s: %w", group, err)
	}
	defer cleanUpGroup(ctx, c, group, []*client.Session{s})
	h, err := run.target().dialFrameConn(ctx)
	if err != nil {
		return err
	}
	defer h.conn.Close()
	lane := run.Lane("heartbeat", false)
	lane.size = 0 // heartbeats have no bodies
	record := lane.Recorder()
	run.Begin(0)
	beating, stop := context.WithCancel(ctx)
	beaten := make(chan error, 1)
	go func() { beaten <- h.beat(beating, s.ID(), lane, record) }()
	err = work()
	stop()
	return errors.Join(err, <-beaten)
}

// frameConn is a connection that sends and reads protocol frames directly, without a client.Client.
type frameConn struct {
	conn net.Conn
	in   *bufio.Reader
	out  []byte
	id   uint64 // the ID of the last request
}

// ask sends a request and waits for its answer.
func (h *frameConn) ask(op protocol.Opcode, body func([]byte) []byte) error {
	h.id++
	h.out = body(protocol.BeginFrame(h.out[:0], protocol.Header{Opcode: op, RequestID: h.id}))
	protocol.EndFrame(h.out, 0)
	h.conn.SetDeadline(time.Now().Add(heartbeatPatience))
	if _, err := h.conn.Write(h.out); err != nil {
		return fmt.Errorf("bench: %s: %w", op, err)
	}
	for {
		answer, err := h.next()
		switch {
		case err != nil:
			return fmt.Errorf("bench: answer to %s: %w", op, err)
		case answer.Opcode == protocol.OpGoodbye:
			return closedByBroker(answer.Status)
		case answer.Flags&protocol.FlagPush != 0:
		case answer.RequestID != h.id || answer.Status != protocol.OK:
			return fmt.Errorf("bench: %s was answered with %s (request %d, answer to %d)", op, answer.Status, h.id, answer.RequestID)
		default:
			return nil
		}
	}
}

// closedByBroker returns the error for a connection that received a GOODBYE.
func closedByBroker(status protocol.Status) error {
	why := "the broker closes a connection"
	if status == protocol.TooManyConnections {
		why = "the broker's limit of open files (ulimit -n) is too low for so many connections"
	}
	return fmt.Errorf("bench: %s: %w", why, &client.StatusError{Op: protocol.OpGoodbye, Status: status})
}

// next reads a frame, discards its body, and returns its header.
func (h *frameConn) next() (protocol.Header, error) {
	head, err := h.in.Peek(protocol.HeaderBytes)
	if err != nil {
		return protocol.Header{}, err
	}
	answer, err := protocol.ParseHeader(head)
	if err != nil {
		return answer, err
	}
	_, err = io.CopyN(io.Discard, h.in, int64(protocol.HeaderBytes)+int64(answer.BodyLen))
	return answer, err
}

// beat sends heartbeats for a session until ctx ends. A latency counts from the actual send, so that late timers of the
// generator are excluded. If the previous answer delayed the send, it counts from the scheduled time, so that stalls
// are included.
func (h *frameConn) beat(ctx context.Context, session uint64, lane *Lane, record *Recorder) error {
	request := protocol.HeartbeatRequest{Session: session}
	pace := newPacer(time.Now(), time.Time{}, heartbeatRate, 0)
	for {
		began, _ := pace.next(time.Now(), 1)
		if wait := time.Until(began); wait > 0 {
			if sleep(ctx, wait) != nil {
				return nil
			}
			began = time.Now()
		}
		if ctx.Err() != nil {
			return nil
		}
		if err := h.ask(protocol.OpHeartbeat, request.Append); err != nil {
			record.Fail(1)
			return err
		}
		now := time.Now()
		record.Record(began, now.Sub(began), 1)
		lane.End(now)
	}
}
