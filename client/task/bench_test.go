//go:build unix

package task_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/mmaplog"
)

// BenchmarkEmptyTask compares the CPU time of an empty task with that of an empty handler, from the send to the ack,
// including a broker in the same process. Each iteration is one round of each, so run it with -benchtime 10x.
func BenchmarkEmptyTask(b *testing.B) {
	const jobs, batch = 100_000, 250
	e, err := broker.Open(broker.Options{Dir: b.TempDir(), Fsync: mmaplog.SyncNever})
	check(b, err)
	server := brokertest.New(e)
	defer func() {
		server.Close()
		check(b, errors.Join(e.Err(), e.Close()))
	}()
	c, err := client.Dial(b.Context(), "broker", client.Options{Dialer: server.Dial, Logger: slog.New(slog.DiscardHandler)})
	check(b, err)
	defer c.Close()
	producer := c.Producer(client.ProducerOptions{Create: true})
	options := client.ConsumerOptions{Workers: 8, Create: true, Profile: "jobs"}

	round := func(topic string, message func() (*client.Message, error), run func(context.Context, func()) error) float64 {
		began, list := cpuTime(b), make([]*client.Message, batch)
		for range jobs / batch {
			for i := range list {
				list[i], err = message()
				check(b, err)
			}
			_, err := producer.SendBatch(b.Context(), topic, list)
			check(b, err)
		}
		ctx, cancel := context.WithCancel(b.Context())
		defer cancel()
		var ran atomic.Int32
		check(b, run(ctx, func() {
			if ran.Add(1) == jobs {
				cancel()
			}
		}))
		return float64(cpuTime(b)-began) / jobs
	}
	empty := task.New[task.None]("empty")
	var handlerNs, taskNs, ratios []float64
	for b.Loop() {
		h := round("plain", func() (*client.Message, error) { return &client.Message{Body: []byte("{}")}, nil },
			func(ctx context.Context, count func()) error {
				return c.Consumer("plain", "plain", options).Run(ctx, func(context.Context, *client.Delivery) error {
					count()
					return nil
				})
			})
		t := round(task.DefaultTopic, func() (*client.Message, error) { return empty.Message(task.None{}) },
			func(ctx context.Context, count func()) error {
				var mux task.Mux
				task.Handle(&mux, empty, func(context.Context, task.None) error {
					count()
					return nil
				})
				return mux.Work(ctx, c, func(o *client.ConsumerOptions) { *o = options })
			})
		handlerNs, taskNs, ratios = append(handlerNs, h), append(taskNs, t), append(ratios, t/h)
	}
	for unit, values := range map[string][]float64{"cpu-ns/handler": handlerNs, "cpu-ns/task": taskNs, "task/handler": ratios} {
		slices.Sort(values)
		b.ReportMetric(values[len(values)/2], unit)
	}
}

func cpuTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	check(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
