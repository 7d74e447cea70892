//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

const (
	defaultHandlers = 8
	jobTime         = 10 * time.Millisecond // of the handlers that sleep

	// sendBatchesInGo has the load of bench/peers.
	batchMessages, batchConnections = 512, 4
)

var errFirstAttempt = errors.New("the first attempt fails")

func dial(addr string) *client.Client {
	return get(client.Dial(ctx, addr, client.Options{Logger: slog.New(slog.DiscardHandler)}))
}

// handle is the handler of all jobs that are no tasks.
func (t *trial) handle(ctx context.Context, d *client.Delivery) (err error) {
	body := get(d.Body())
	job := numberOf(body)
	switch t.action {
	case sleep:
		// Most jobs are quick and a few are slow: the times are exponential.
		share := 1 - randomFor(job, time.Second).Seconds()
		t.sleep(time.Duration(-math.Log(share) * float64(jobTime)))
	case sleepEvenly:
		t.sleep(jobTime)
	case setResult:
		must(d.SetResult(body))
	case emit:
		must(d.Emit(body))
	case checkpoint:
		must(d.SaveCheckpoint(ctx, body))
	case book:
		bookAndCorrect(ctx, d)
	case failOnce:
		if d.Failures == 0 {
			return errFirstAttempt
		}
	case reject:
		err = client.ErrReject("rejected")
	}
	t.record(job)
	return err
}

// sleep imitates a job's work, and counts the time that it has really taken.
func (t *trial) sleep(d time.Duration) {
	began := time.Now()
	time.Sleep(d)
	t.busyNs.Add(int64(time.Since(began)))
}

func (t *trial) numHandlers() int { return cmp.Or(t.handlers, defaultHandlers) }

type taskArgs struct {
	Body string `json:"body"`
}

func (t *trial) taskHandler() client.Handler {
	options, steps := []task.Option{task.Topic(topic)}, []string(nil)
	if t.action == runSteps {
		options, steps = append(options, task.WithSteps()), []string{"reserve", "charge", "ship"}
	}
	var mux task.Mux
	task.Handle(&mux, task.New[taskArgs](tag, options...), func(ctx context.Context, a taskArgs) error {
		for _, name := range steps {
			if _, err := step.Run(ctx, name, func(context.Context) (string, error) { return name, nil }); err != nil {
				return err
			}
		}
		t.record(numberOf([]byte(a.Body)))
		return nil
	})
	return mux.Handler()
}

// startWorkers runs a worker for each topic until the trial ends.
func (t *trial) startWorkers() {
	handler := t.handle
	if t.action == runTask || t.action == runSteps {
		handler = t.taskHandler()
	}
	for _, name := range t.topics {
		go func() {
			must(t.client.Work(ctx, group, name, handler, client.Handlers(t.numHandlers())))
		}()
	}
}

func (t *trial) drain() {
	t.startWorkers()
	<-t.allDone
	t.awaitEnd()
}

func workInGo(t *trial) {
	t.fill()
	t.measure(t.drain)
	t.checkResults()
}

// checkResults compares the results or the output of about a hundred jobs with their bodies.
func (t *trial) checkResults() {
	if t.action != setResult && t.action != emit {
		return
	}
	for job := t.numJobs - 1; job >= 0; job -= 1 + t.numJobs/100 {
		view := get(t.client.InspectJob(ctx, client.JobRef{Topic: topic, ID: t.ids[job]}))
		expect("result or output", string(view.Result)+string(view.Output), string(t.newMessage(job).Body))
	}
}

// sendAll sends the jobs one by one, without waiting for each answer.
func (t *trial) sendAll(replace bool) {
	sends := t.producer.NewSendGroup()
	for job := range t.numJobs {
		m := t.newMessage(job)
		m.Replace = replace
		must(sends.SendAsync(ctx, m, func(sent client.SendResult, err error) {
			must(err)
			expect("the job is a duplicate", sent.Duplicate, false)
		}))
	}
	must(sends.Wait(ctx))
}

func sendInGo(t *trial) {
	t.measure(func() { t.sendAll(false) })
	t.checkStored()
}

// sendBatchesInGo lets each connection send one batch at a time. The messages are made before the measurement.
func sendBatchesInGo(t *trial) {
	messages := make([]*client.Message, t.numJobs)
	for job := range messages {
		messages[job] = t.newMessage(job)
	}
	batches := slices.Collect(slices.Chunk(messages, batchMessages))
	var producers [batchConnections]*client.Producer
	for i := range producers {
		producers[i] = dial(t.addr).Producer(client.ProducerOptions{})
	}
	t.measure(func() {
		inParallel(batchConnections, func(connection int) {
			for i := connection; i < len(batches); i += batchConnections {
				get(producers[connection].SendBatch(ctx, topic, batches[i]))
			}
		})
	})
	t.checkStored()
}

func replaceInGo(t *trial) {
	t.fill()
	t.measure(func() { t.sendAll(true) })
	t.checkStored()
}

func sendAndWorkInGo(t *trial) {
	t.startWorkers()
	t.measure(func() {
		t.sendAll(false)
		<-t.allDone
		t.awaitEnd()
	})
}

// waitInGo lets each caller send a job, and wait for its result or follow its output.
func waitInGo(t *trial) {
	t.startWorkers()
	t.measureCalls(func(job int) {
		m := t.newMessage(job)
		ref := client.JobRef{Topic: topic, ID: get(t.producer.Send(ctx, m)).ID}
		var got []byte
		if t.action == emit {
			get(t.client.Follow(ctx, ref, func(c client.Chunk) error {
				got = append(got, c.Data...)
				return nil
			}))
		} else {
			got = get(t.client.Wait(ctx, ref)).Result
		}
		expect("result or output", string(got), string(m.Body))
	})
}

func cancelInGo(t *trial) {
	t.fill()
	t.measureCalls(func(job int) { get(t.client.CancelJob(ctx, client.JobRef{Topic: topic, ID: t.ids[job]})) })
	t.checkRemoved()
}

// measureCalls measures one call for each job.
func (t *trial) measureCalls(call func(job int)) { t.measure(func() { inParallel(t.numJobs, call) }) }
