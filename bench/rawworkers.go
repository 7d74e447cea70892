package bench

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"strconv"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// mostConnSessions is the maximum number of sessions that the broker associates with one connection.
	mostConnSessions = 1024
	// rawShare is the default number of workers per connection.
	rawShare = 1000
	// rawBatch is how many requests are sent before their answers are read.
	rawBatch = 100
	// rawDials is how many connections are set up at the same time.
	rawDials = 8
)

// rawWorkers simulates workers that only send heartbeats and hold at most one message each. They use no client.Client,
// so that there can be hundreds of thousands of them.
type rawWorkers struct {
	target Target
	group  string
	topic  string                  // the topic of their messages; "" if they hold none
	info   string                  // their client description
	every  time.Duration           // the heartbeat interval
	share  int                     // workers per connection; 0 means rawShare
	keep   func(*workerConn) error // sends a connection's heartbeats until ending closes; nil means beat

	assigned bool          // they join an assigned group and hold no message
	waiting  bool          // each leaves a waiting pop before its last heartbeat
	grace    time.Duration // their close grace; 0 for none

	conns   []*workerConn
	ending  chan struct{} // closed to make them send their last heartbeat
	beating sync.WaitGroup
}

// workerConn is a connection that carries the sessions of some rawWorkers.
type workerConn struct {
	*FrameConn
	number   int // its index in rawWorkers.conns
	sessions []uint64
	last     time.Time // when the latest round of heartbeats began
	err      error     // the error of the heartbeats; read it after rawWorkers.beating ends
}

// register connects and registers the given number of workers, and starts their heartbeats.
func (w *rawWorkers) register(ctx context.Context, workers int) error {
	w.ending = make(chan struct{})
	share, keep := cmp.Or(w.share, rawShare), w.keep
	if keep == nil {
		keep = w.beat
	}
	var working sync.WaitGroup
	var first rig.FirstError
	places := make(chan struct{}, rawDials)
	for from := 0; from < workers && first.Get() == nil; from += share {
		places <- struct{}{}
		h, err := w.target.DialFrameConn(ctx)
		if err != nil {
			first.Set(err)
			break
		}
		c := &workerConn{FrameConn: h, number: len(w.conns)}
		w.conns = append(w.conns, c)
		working.Go(func() {
			defer func() { <-places }()
			if err := w.begin(ctx, c, from, min(workers-from, share)); err != nil {
				first.Set(err)
				return
			}
			w.beating.Go(func() { c.err = keep(c) })
		})
	}
	working.Wait()
	return errors.Join(first.Get(), ctx.Err())
}

// begin registers n workers on a connection. Each then joins the topic or pops a message, if w asks for that.
func (w *rawWorkers) begin(ctx context.Context, c *workerConn, from, n int) error {
	for ; n > 0 && ctx.Err() == nil; from, n = from+rawBatch, n-rawBatch {
		batch, known := min(n, rawBatch), len(c.sessions)
		c.sessions = append(c.sessions, make([]uint64, batch)...)
		register := protocol.RegisterRequest{Group: w.group, ClientInfo: w.info}
		err := c.askAll(protocol.OpRegister, batch, func(i int, dst []byte) []byte {
			register.ConsumerID = "worker-" + strconv.Itoa(from+i)
			binary.LittleEndian.PutUint64(register.Nonce[:], uint64(from+i)+1)
			return register.Append(dst)
		}, func(i int, body []byte) error {
			var a protocol.RegisterAnswer
			err := a.Decode(body)
			c.sessions[known+i] = a.Session
			return err
		})
		if err != nil {
			return err
		}
		switch fresh := c.sessions[known:]; {
		case w.assigned:
			err = c.askAll(protocol.OpJoinTopic, batch, func(i int, dst []byte) []byte {
				return (&protocol.JoinTopicRequest{Session: fresh[i], Topic: w.topic}).Append(dst)
			}, nil)
		case w.topic != "":
			err = c.askAll(protocol.OpPop, batch, w.pops(fresh, 10*time.Second), nil)
		}
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

// pops returns an encoder for sendAll whose request i pops one message for sessions[i].
func (w *rawWorkers) pops(sessions []uint64, await time.Duration) func(i int, dst []byte) []byte {
	pop := protocol.PopRequest{Topic: w.topic, Max: 1, InvisibleMs: uint32(heldFor.Milliseconds()), AwaitMs: uint32(await.Milliseconds())}
	return func(i int, dst []byte) []byte {
		pop.Session = sessions[i]
		return pop.Append(dst)
	}
}

// beat sends the heartbeats of a connection's workers until w.ending is closed, and then once more.
func (w *rawWorkers) beat(c *workerConn) error {
	turn := time.NewTicker(w.every)
	defer turn.Stop()
	for ending := false; !ending; {
		select {
		case <-turn.C:
		case <-w.ending:
			ending = true
		}
		if ending && w.waiting {
			if err := c.sendAll(protocol.OpPop, len(c.sessions), w.pops(c.sessions, protocol.MaxAwaitMs*time.Millisecond)); err != nil {
				return err
			}
		}
		c.last = time.Now()
		err := c.askAll(protocol.OpHeartbeat, len(c.sessions), func(i int, dst []byte) []byte {
			return (&protocol.HeartbeatRequest{Session: c.sessions[i], CloseGraceMs: uint32(w.grace.Milliseconds())}).Append(dst)
		}, nil)
		if err != nil {
			return err
		}
	}
	return nil
}

// fallSilent makes all workers send a last heartbeat, and closes their connections unless open is set. It returns the
// period in which their session timeouts, or their close graces, began.
func (w *rawWorkers) fallSilent(open bool) (last silence, err error) {
	close(w.ending)
	w.beating.Wait()
	for _, c := range w.conns {
		err = errors.Join(err, c.err)
		if last.from.IsZero() || c.last.Before(last.from) {
			last.from = c.last
		}
		if c.last.After(last.to) {
			last.to = c.last
		}
	}
	if !open {
		closing := time.Now()
		if w.close(); w.grace > 0 {
			last = silence{closing, time.Now()}
		}
	}
	return last, err
}

// close closes the connections. It may be called more than once.
func (w *rawWorkers) close() {
	for _, c := range w.conns {
		c.conn.Close()
	}
}
