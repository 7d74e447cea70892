package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// heartbeatRate is in heartbeats per second. It yields a p99 within seconds and adds no real load.
	heartbeatRate = 100
	// heartbeatPatience is a generous timeout for one answer.
	heartbeatPatience = 30 * time.Second
	// maxHeartbeatsInFlight allows for a round trip of two seconds.
	maxHeartbeatsInFlight = 2 * heartbeatRate
)

// besideHeartbeats begins the run and calls work. Meanwhile it measures the latency of heartbeats in the lane
// "heartbeat", using a separate session on an otherwise idle connection.
func (run *Run) besideHeartbeats(ctx context.Context, c *client.Client, work func() error) error {
	group := run.Group + "-heartbeats"
	if err := c.CreateGroupWith(ctx, group, client.GroupOptions{}); err != nil {
		return fmt.Errorf("bench: group %s: %w", group, err)
	}
	s, err := c.Register(ctx, group, client.RegisterOptions{})
	if err != nil {
		cleanUpGroup(ctx, c, group, nil)
		return fmt.Errorf("bench: group %s: %w", group, err)
	}
	defer cleanUpGroup(ctx, c, group, []*client.Session{s})
	h, err := run.Target.DialFrameConn(ctx)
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

// beat measures heartbeats of a session until ctx ends. A heartbeat does not wait for the previous answer, because the
// round trip to a distant broker is longer than the time between two heartbeats.
func (h *FrameConn) beat(ctx context.Context, session uint64, lane *Lane, record *Recorder) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	p := &heartbeatPipeline{FrameConn: h, sent: make(chan struct{}, maxHeartbeatsInFlight)}
	sendErr := make(chan error, 1)
	go func() { sendErr <- p.send(ctx, session) }()
	err := p.receive(lane, record)
	if err != nil {
		stop()
		h.conn.Close()
	}
	if err = cmp.Or(err, <-sendErr); err != nil {
		record.Fail(1)
	}
	return err
}

// heartbeatPipeline holds the heartbeats that one goroutine has sent, and whose answers another goroutine awaits.
type heartbeatPipeline struct {
	*FrameConn
	sent  chan struct{} // one element for each heartbeat; closed after the last one
	began sync.Map      // by request ID, the time from which a latency counts
}

// send sends heartbeats until ctx ends.
func (p *heartbeatPipeline) send(ctx context.Context, session uint64) error {
	defer close(p.sent)
	request := protocol.HeartbeatRequest{Session: session}
	encode := func(_ int, dst []byte) []byte { return request.Append(dst) }
	pace := newPacer(time.Now(), time.Time{}, heartbeatRate, 0)
	var timer rig.SendTimer
	for {
		due, _ := pace.next(time.Now(), 1)
		began, err := timer.Wait(ctx, due)
		if err != nil {
			return nil
		}
		p.began.Store(p.id+1, began)
		if err := p.sendAll(protocol.OpHeartbeat, 1, encode); err != nil {
			return err
		}
		select {
		case p.sent <- struct{}{}:
		case <-ctx.Done():
		}
	}
}

func (p *heartbeatPipeline) receive(lane *Lane, record *Recorder) error {
	for range p.sent {
		answer, err := p.readAnswer(protocol.OpHeartbeat)
		if err != nil {
			return err
		}
		stored, ok := p.began.LoadAndDelete(answer.RequestID)
		if !ok {
			return fmt.Errorf("bench: got an answer to %d, which is not an open heartbeat", answer.RequestID)
		}
		began, now := stored.(time.Time), time.Now()
		record.Record(began, now.Sub(began), 1)
		lane.End(now)
	}
	return nil
}
