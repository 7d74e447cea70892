package step_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

func (w *world) runFor(ctx context.Context, name string, d time.Duration) {
	step.Run(ctx, name, func(ctx context.Context) (int, error) {
		time.Sleep(d)
		return w.count(name), nil
	})
}

// numReported returns how many tries the broker lists for a job.
func (w *world) numReported(job client.JobRef) int {
	m, err := w.client.FindJob(w.ctx, job)
	w.must(err)
	answer, err := plumbing.ListRunning(w.ctx, w.client, protocol.ListRunningRequest{
		Group: "tasks", Topic: "tasks", Queue: uint16(m.Queue), Offset: m.Offset,
	})
	w.must(err)
	return len(answer.Tries)
}

func TestQuickStepsAreNotReportedAndALostReportIsRepeated(t *testing.T) {
	onBroker(t, func(w *world) {
		w.progressTimeout = time.Minute
		w.server.Drop(brokertest.ToBroker, protocol.OpReportRunning, 1)
		job := w.start(func(ctx context.Context) (string, error) {
			for i := range 10 {
				w.runFor(ctx, fmt.Sprint("quick ", i), 400*time.Millisecond)
			}
			w.runFor(ctx, "slow", 10*time.Second)
			return "done", nil
		})
		time.Sleep(5500 * time.Millisecond)
		if w.numReported(job.Ref()) != 0 {
			w.Error("the broker has a report, so the one that was dropped was not that of the slow step")
		}
		time.Sleep(5 * time.Second)
		if w.numReported(job.Ref()) != 1 {
			w.Error("the report was not repeated")
		}
		w.wantResult(job, "done")
	})
}

func TestNoStepWaitsForTheAnswerToAReport(t *testing.T) {
	onBroker(t, func(w *world) {
		w.server.Drop(brokertest.ToClients, protocol.OpReportRunning, 100)
		began := time.Now()
		job := w.start(func(ctx context.Context) (string, error) {
			w.runFor(ctx, "a", time.Second)
			w.runFor(ctx, "b", time.Second)
			return time.Since(began).Round(time.Second).String(), nil
		})
		w.wantResult(job, "2s")
	})
}
