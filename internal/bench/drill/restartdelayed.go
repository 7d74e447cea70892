package drill

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

// restartDelayedBody is the size of the bodies of delayed messages.
const restartDelayedBody = 100

// restartDelayed sends delayed messages at full speed, kills the broker once o.Delayed are stored, and measures its
// start.
func restartDelayed(ctx context.Context, o RestartOptions) (report RestartReport, err error) {
	broker, err := startRestart(ctx, o, "", nil)
	if err != nil {
		return report, err
	}
	defer func() { err = errors.Join(err, broker.Kill()) }()
	clients, err := rig.DialAll(ctx, broker.Addr, rig.Quiet("leasemq crash restart"), holdClients)
	if err != nil {
		return report, err
	}
	defer rig.CloseAll(clients)
	if _, err := sendRestart(ctx, broker.Addr, 1000); err != nil { // for the pops that are measured
		return report, err
	}
	if err := clients[0].CreateGroupWith(ctx, probeGroup, client.GroupOptions{}); err != nil {
		return report, err
	}
	sending, stop := context.WithCancel(ctx)
	defer stop()
	var stored atomic.Int64
	var first rig.FirstError
	var working sync.WaitGroup
	began := time.Now()
	enough := make(chan struct{})
	for _, c := range clients {
		p := c.Producer(client.ProducerOptions{})
		for range rig.FillWindow {
			working.Go(func() {
				for sending.Err() == nil {
					batch := make([]*client.Message, rig.FillBatch)
					for i := range batch {
						batch[i] = &client.Message{Body: make([]byte, restartDelayedBody), Delay: time.Hour + rand.N(23*time.Hour)}
					}
					if _, err := p.SendBatch(sending, restartTopic, batch); err != nil {
						if sending.Err() == nil {
							first.Set(err)
							stop()
						}
						return
					}
					if n := stored.Add(rig.FillBatch); n >= int64(o.Delayed) && n < int64(o.Delayed)+rig.FillBatch {
						close(enough)
					}
				}
			})
		}
	}
	select {
	case <-enough:
	case <-sending.Done():
		working.Wait()
		return report, errors.Join(first.Get(), ctx.Err())
	}
	s := RestartStart{Cache: "warm"}
	metrics, err := rig.FetchMetrics(ctx, clients[0])
	if err != nil {
		return report, err
	}
	s.ReplayBytes = metrics["log_appended"] - metrics["snapshot_position"]
	report.Segments, report.LogBytes, report.Delayed = metrics["log_segments"], rig.LogBytes(metrics), uint64(stored.Load())
	report.FillPerS = float64(report.Delayed) / time.Since(began).Seconds()
	o.Say("the broker is killed while messages come")
	err = broker.Kill()
	stop()
	working.Wait()
	if err != nil {
		return report, err
	}
	broker, err = measureStart(ctx, broker, o, &s)
	report.Starts = append(report.Starts, s)
	return report, err
}
