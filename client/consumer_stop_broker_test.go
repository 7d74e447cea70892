package client_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

const slowCommit = 6 * time.Second

// The first outcome is in flight for the whole shutdown, so the others cannot wait for it.
func TestAShutdownDuringSlowCommitsRepeatsNoFinishedJob(t *testing.T) {
	for name, finish := range map[string]func(*client.Delivery) error{
		"acks":        func(*client.Delivery) error { return nil },
		"results":     func(d *client.Delivery) error { return d.SetResult([]byte("result")) },
		"live output": func(d *client.Delivery) error { return d.Emit([]byte("last words")) },
		"rejections":  func(*client.Delivery) error { return client.ErrReject("invalid") },
	} {
		t.Run(name, func(t *testing.T) {
			onSlowDisk(t, protocol.GroupRules{}, func(t *testing.T, h *house, c *client.Client, setDelay func(time.Duration)) {
				const jobs = 8
				h.send(c, "jobs", jobs-1)
				var started atomic.Int64
				worker, _ := h.process()
				r := start(worker, client.ConsumerOptions{Workers: jobs}, func(_ context.Context, d *client.Delivery) error {
					time.Sleep(2*time.Second + time.Duration(started.Add(1))*10*time.Millisecond)
					return finish(d)
				})
				time.Sleep(time.Second)
				setDelay(slowCommit)
				r.cancel()
				<-r.ended // with an error, because UNREGISTER is not answered in time
				worker.Close()
				setDelay(0)
				next := start(c, client.ConsumerOptions{Workers: jobs}, func(context.Context, *client.Delivery) error { return nil })
				time.Sleep(time.Minute)
				next.stop(t)
				if again := next.Stats().Handled; started.Load() != jobs || again != 0 {
					t.Errorf("%d jobs have run, and %d have run again", started.Load(), again)
				}
			})
		})
	}
}

func TestAShutdownDuringSlowCommitsRepeatsNoMessageOfAnAssignedQueue(t *testing.T) {
	onSlowDisk(t, protocol.GroupRules{}, func(t *testing.T, h *house, c *client.Client, setDelay func(time.Duration)) {
		const jobs = 100
		h.send(c, "jobs", jobs-1)
		var runs atomic.Int64
		runFor := func(d time.Duration) {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			c.Consumer("assigned", "jobs", client.ConsumerOptions{Create: true}).RunAssigned(ctx, func(context.Context, *client.Delivery) error {
				runs.Add(1)
				time.Sleep(100 * time.Millisecond)
				return nil
			})
		}
		time.AfterFunc(500*time.Millisecond, func() { setDelay(slowCommit) })
		runFor(2 * time.Second) // the first commit begins after a second
		setDelay(0)
		runFor(time.Minute)
		if runs.Load() != jobs {
			t.Errorf("%d messages have run %d times", jobs, runs.Load())
		}
	})
}
