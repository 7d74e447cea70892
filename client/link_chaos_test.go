package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// Connections break at random moments under every kind of call. Each call ends once, with what its kind
// allows, and nothing is left behind.
func TestRandomLosses(t *testing.T) {
	for run := range uint64(5) {
		seed := testsize.Seed() + run
		t.Logf("seed %d", seed)
		bubble(t, func(t *testing.T, b *fakeBroker) { randomLosses(t, b, rand.New(rand.NewPCG(seed, 1))) })
	}
}

func randomLosses(t *testing.T, b *fakeBroker, rnd *rand.Rand) {
	b.hello.CreditBytes = 20_000
	o := Options{Dialer: b.dial}
	c, err := Dial(t.Context(), "broker:1", o)
	ok(t, err)
	defer c.Close()
	losses := atomic.Int32{}
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case p := <-b.peers:
				life := 100 + rnd.IntN(400)
				p.serveSome(life, stop)
				losses.Add(1)
			case <-stop:
				return
			}
		}
	}()
	s, err := c.Register(t.Context(), "g", RegisterOptions{})
	ok(t, err)
	producer := c.Producer(ProducerOptions{MaxPending: 30_000})
	sends := producer.NewSendGroup()
	var all sync.WaitGroup
	var unknown, done, handed atomic.Int32
	allow := func(err error, allowed ...error) {
		for _, a := range allowed {
			if errors.Is(err, a) {
				unknown.Add(1)
				return
			}
		}
		if err != nil {
			t.Error(err)
		}
	}
	for i := range 4 {
		all.Go(func() {
			for range 150 {
				_, err := producer.SendBatch(t.Context(), "t", []*Message{{Body: body(100 * i)}, {Body: body(3000)}})
				ok(t, err)
			}
		})
		all.Go(func() {
			for range 300 {
				handed.Add(1)
				ok(t, sends.SendAsync(t.Context(), &Message{Topic: "t", Body: body(200)}, func(_ SendResult, err error) {
					done.Add(1)
					if err != nil {
						t.Error(err)
					}
				}))
			}
		})
		all.Go(func() {
			for range 100 {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(1+i*50)*time.Millisecond)
				batch, err := s.Pop(ctx, PopOptions{Topic: "t", Max: 2})
				cancel()
				if allow(err, ErrConnectionLost, context.DeadlineExceeded); err != nil {
					continue
				}
				ok(t, s.Extend(t.Context(), batch.Deliveries[0], time.Minute))
				_, err = s.Ack(t.Context(), batch.Deliveries...)
				ok(t, err)
			}
		})
		all.Go(func() {
			for range 100 {
				_, err := c.stats(t.Context())
				ok(t, err)
			}
		})
	}
	all.Wait()
	ok(t, sends.Wait(t.Context()))
	if done.Load() != handed.Load() {
		t.Errorf("%d callbacks for %d messages", done.Load(), handed.Load())
	}
	ok(t, s.Err())
	t.Logf("%d losses, %d calls lost", losses.Load(), unknown.Load())
	// If the connection was lost at the very end, heartbeats and releases stay queued until it is back. Anything that
	// remains after that is a leak.
	l := c.link
	left := func() (queued bool, open, counted int) {
		synctest.Wait()
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, x := range l.pending {
			open += len(x.frame.b)
		}
		return !l.ordinary.empty() || !l.urgent.empty() || !l.pops.empty(), open, l.unanswered + l.sessionUnanswered
	}
	queued, open, counted := left()
	for range 60 {
		if !queued && open == 0 && counted == 0 {
			break
		}
		time.Sleep(time.Second) // of the bubble
		queued, open, counted = left()
	}
	if queued || open != 0 || counted != 0 {
		t.Errorf("queued %t, %d bytes unanswered, %d counted", queued, open, counted)
	}
	close(stop)
	<-stopped
	synctest.Wait()
	if producer.async.pending != 0 || producer.async.unanswered != 0 || len(producer.async.waiters) != 0 {
		t.Errorf("%d bytes pending", producer.async.pending)
	}
}

// The same frames over a real socket, small and large ones in one write.
func TestOverTCP(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	ok(t, err)
	var served sync.WaitGroup
	served.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			served.Go(func() { newSink(1024).serve(conn) })
		}
	})
	defer served.Wait()
	defer listener.Close()
	c, err := Dial(t.Context(), listener.Addr().String(), Options{})
	ok(t, err)
	defer c.Close()
	s, err := c.Register(t.Context(), "g", RegisterOptions{})
	ok(t, err)
	producer := c.Producer(ProducerOptions{Compression: CompressNone})
	var all sync.WaitGroup
	for i := range 4 {
		all.Go(func() {
			for range 20 {
				_, err := producer.SendBatch(t.Context(), "t", []*Message{{Body: body(100)}, {Body: body(1 + 300_000*(i%2))}})
				ok(t, err)
				batch, err := s.Pop(t.Context(), PopOptions{Topic: "t"})
				ok(t, err)
				_, err = s.Ack(t.Context(), batch.Deliveries...)
				ok(t, err)
				batch.Release()
			}
		})
	}
	all.Wait()
}

// serveSome answers so many requests as a broker would, then drops the connection.
func (p *peer) serveSome(n int, stop chan struct{}) {
	defer p.conn.Close()
	record := messageRecord(p.t, 0, codec.Message{Body: body(100)})
	for range n {
		var r request
		select {
		case r = <-p.frames:
		case <-stop:
			return
		}
		switch r.Opcode {
		case protocol.OpSend:
			p.stored(r, 0)
		case protocol.OpRegister:
			p.answer(r, protocol.OK, registered(77))
		case protocol.OpHeartbeat:
			p.answer(r, protocol.OK, &protocol.HeartbeatAnswer{})
		case protocol.OpPop:
			p.answer(r, protocol.OK, popAnswer(record, record))
		case protocol.OpAck:
			var m protocol.AckRequest
			ok(p.t, m.Decode(r.body))
			p.settled(r, make([]protocol.SettleResult, len(m.Entries))...)
		case protocol.OpChangeInvisible:
			var m protocol.ChangeInvisibleRequest
			ok(p.t, m.Decode(r.body))
			p.settled(r, make([]protocol.SettleResult, len(m.Entries))...)
		default:
			p.answer(r, protocol.OK, &protocol.StatsAnswer{})
		}
	}
}

// Connections break at random times, before or after the broker has stored a request, and the broker drains and
// restarts. Every message is stored once, each lane keeps its order, and every send succeeds.
func TestSendsOverRandomLosses(t *testing.T) {
	repeated := 0
	for run := range uint64(5) {
		seed := testsize.Seed() + run
		t.Logf("seed %d", seed)
		bubble(t, func(t *testing.T, b *fakeBroker) {
			repeated += sendsOverRandomLosses(t, b, rand.New(rand.NewPCG(seed, 2)))
		})
	}
	if repeated == 0 {
		t.Error("nothing came again: the test shows nothing")
	}
}

func sendsOverRandomLosses(t *testing.T, b *fakeBroker, rnd *rand.Rand) (repeated int) {
	const lanes, perLane, batches = 3, 400, 60
	b.hello.CreditBytes = 40_000
	c, err := Dial(t.Context(), "broker:1", Options{Dialer: b.dial})
	ok(t, err)
	defer c.Close()
	log := newSendLog(t)
	stop := make(chan struct{})
	served := going(func() (losses int) {
		for {
			select {
			case p := <-b.peers:
				log.serve(p, rnd, stop)
				losses++
			case <-stop:
				return losses
			}
		}
	})
	producer := c.Producer(ProducerOptions{MaxPending: 60_000})
	sends := producer.NewSendGroup()
	var all sync.WaitGroup
	for lane := range lanes {
		all.Go(func() {
			for i := range perLane {
				m := &Message{Topic: "t", Queue: new(lane), Key: fmt.Sprint(lane, ":", i), Body: body(500)}
				ok(t, sends.SendAsync(t.Context(), m, func(_ SendResult, err error) {
					if err != nil {
						t.Error(err)
					}
				}))
			}
		})
		all.Go(func() {
			for i := range batches {
				results, err := producer.SendBatch(t.Context(), "t", []*Message{{Key: fmt.Sprint("batch ", lane, " ", i)}, {Key: "second", Body: body(3000)}})
				if err != nil || results[0].ID == results[1].ID {
					t.Errorf("got %+v, %v", results, err)
				}
			}
		})
		all.Go(func() {
			for range batches { // whose contexts end whenever
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(1+lane*40)*time.Millisecond)
				began := time.Now()
				_, err := producer.Send(ctx, &Message{Topic: "t", Key: "short"})
				if err != nil && !errors.Is(err, context.DeadlineExceeded) || time.Since(began) > time.Duration(1+lane*40)*time.Millisecond {
					t.Errorf("after %v: %v", time.Since(began), err)
				}
				cancel()
			}
		})
	}
	all.Wait()
	ok(t, sends.Wait(t.Context()))
	close(stop)
	t.Logf("%d losses, %d messages came again", served(), log.repeated)
	next, once := [lanes]int{}, map[string]bool{}
	for _, key := range log.stored {
		var lane, i int
		if n, _ := fmt.Sscanf(key, "%d:%d", &lane, &i); n == 2 {
			if i != next[lane] {
				t.Fatalf("message %d of lane %d where %d was due", i, lane, next[lane])
			}
			next[lane]++
		} else if key != "short" && key != "second" {
			if once[key] {
				t.Errorf("%s is there twice", key)
			}
			once[key] = true
		}
	}
	if next != [lanes]int{perLane, perLane, perLane} || len(once) != lanes*batches {
		t.Errorf("stored %d of the lanes and %d batches", next, len(once))
	}
	return log.repeated
}

// serve is one connection's life. Answers are kept back for a while and come in any order; those that are still there
// at its end are lost.
func (s *sendLog) serve(p *peer, rnd *rand.Rand, stop chan struct{}) {
	defer p.conn.Close()
	var kept []func()
	left, draining := 1+rnd.IntN(40), false
	for {
		var r request
		select {
		case r = <-p.frames:
		case <-time.After(time.Duration(1+rnd.IntN(300)) * time.Millisecond):
			if len(kept) == 0 { // as with a broker that drains
				return
			}
			for _, i := range rnd.Perm(len(kept)) {
				kept[i]()
			}
			kept = nil
			continue
		case <-stop:
			return
		}
		if left--; left == 0 {
			if draining = rnd.IntN(3) == 0; !draining {
				return
			}
		}
		if draining {
			p.refuse(r, protocol.Draining, "stopping")
			continue
		}
		answer := s.store(r)
		kept = append(kept, func() { p.answer(r, protocol.OK, answer) })
	}
}
