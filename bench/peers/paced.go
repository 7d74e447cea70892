package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/leasemq/leasemq/internal/bench/rig"
)

// endToEnd sends at a fixed rate, and measures the time from a message's send until a consumer has its body.
// Each connection sends its due messages every millisecond or two.
func endToEnd(ctx context.Context, b *run) (metrics, error) {
	producers, consumers, err := b.connect(ctx)
	if err != nil {
		return metrics{}, err
	}
	defer closeAll(producers)
	defer closeAll(consumers)
	s := newSchedule(time.Now().Add(100*time.Millisecond), b.w.rate, b.seconds)
	taking, enough := context.WithCancel(ctx)
	defer enough()
	drained := b.takeAlong(taking, consumers, s.came)
	before := b.sent.Load()
	err = together(producers, func(i int, p producer) error { return b.pace(ctx, s, p, b.bodies(uint64(i))) })
	if err == nil {
		err = s.keptUp(time.Now(), b.sent.Load()-b.taken.Load())
	}
	if err == nil {
		err = b.catchUp(ctx)
	}
	enough()
	err = errors.Join(err, <-drained)
	f := latencies(s.histogram)
	f.Messages = b.sent.Load() - before
	return f, err
}

// pace sends one connection's messages on schedule, and returns when all are confirmed.
func (b *run) pace(ctx context.Context, s *schedule, p producer, noise [][]byte) error {
	timer := rig.SendTimer{Sleep: s.sleep}
	for tick := range s.ticks {
		start, err := timer.Wait(ctx, s.began.Add(time.Duration(tick)*s.tick))
		if err != nil {
			return err
		}
		if err := p.post(bodiesDue(noise, tick, s.perTick, start.Sub(s.began))); err != nil {
			return err
		}
		b.sent.Add(int64(s.perTick))
	}
	return p.flush()
}

// schedule defines when each message is due, and records the latencies. A warm-up of a tenth of the run comes first.
type schedule struct {
	began   time.Time
	warm    time.Duration
	rate    int           // messages per second
	tick    time.Duration // each connection sends perTick messages per tick
	perTick int
	ticks   int
	sleep   func(context.Context, time.Duration) error // for tests

	mu        sync.Mutex
	histogram *hdrhistogram.Histogram
}

func newSchedule(began time.Time, rate int, d time.Duration) *schedule {
	perTick := max(1, rate/1000/connections)
	tick := time.Duration(perTick*connections) * time.Second / time.Duration(rate)
	return &schedule{
		began: began, warm: d / 10, rate: rate, tick: tick, perTick: perTick, ticks: int((d + d/10) / tick), histogram: newHistogram(),
	}
}

func (s *schedule) came(body []byte) {
	now := time.Since(s.began)
	start := time.Duration(binary.LittleEndian.Uint64(body))
	if start < s.warm {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.histogram.RecordValue(int64(now - start))
}

// maxLag is how far a peer may lag when the last message has been sent.
const maxLag = time.Second

// keptUp returns an error if the peer lags by maxLag or more at the end. Its latency would then only reflect the length
// of the run.
func (s *schedule) keptUp(now time.Time, waiting int64) error {
	late := now.Sub(s.began.Add(time.Duration(s.ticks) * s.tick))
	if late < maxLag && waiting < int64(maxLag.Seconds()*float64(s.rate)) {
		return nil
	}
	return fmt.Errorf("it does not keep up: the last of %d/s was confirmed %.1f s late, when %d had not been taken", s.rate, late.Seconds(), waiting)
}

// bodiesDue returns n new bodies for a tick. Each is noise that begins with the start of its latency.
func bodiesDue(noise [][]byte, tick, n int, start time.Duration) [][]byte {
	bodies := make([][]byte, n)
	for i := range bodies {
		bodies[i] = slices.Clone(noise[(tick*n+i)%len(noise)])
		binary.LittleEndian.PutUint64(bodies[i], uint64(start))
	}
	return bodies
}
