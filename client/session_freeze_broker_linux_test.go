package client_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// frozenWorkerVariable makes the test binary a worker. Its value has the kind of consumer and the broker's address.
const frozenWorkerVariable = "LEASEMQ_CLIENT_TEST_FROZEN_WORKER"

const (
	frozenWorkers   = 4
	freezeAfterJobs = 100
	freezeTime      = time.Second
)

// runFrozenWorker writes the body of each job that it starts to its standard output, until it is killed. It freezes
// itself amid its backlog.
func runFrozenWorker(ctx context.Context, kind, addr string) error {
	c, err := client.Dial(ctx, addr, client.Options{})
	if err != nil {
		return err
	}
	var numStarted atomic.Int32
	resumed, hasResumed := make(chan os.Signal, 1), make(chan struct{})
	handle := func(_ context.Context, d *client.Delivery) error {
		body, err := d.Body()
		os.Stdout.Write(body)
		switch n := numStarted.Add(1); {
		case n < freezeAfterJobs:
			time.Sleep(time.Millisecond) // the job's work, during which the consumer prefetches
		case n == freezeAfterJobs:
			signal.Notify(resumed, syscall.SIGCONT)
			syscall.Kill(os.Getpid(), syscall.SIGSTOP)
			<-resumed
			close(hasResumed)
		default:
			<-hasResumed
		}
		return err
	}
	o := client.ConsumerOptions{Create: true, Workers: frozenWorkers}
	switch kind {
	case "assigned":
		return c.Consumer("g", "t", client.ConsumerOptions{Create: true}).RunAssigned(ctx, handle)
	case "fixed":
		o.Prefetch = 500
	}
	return c.Consumer("g", "t", o).Run(ctx, handle)
}

func TestAWorkerThatResumesFromAFreezeStartsNoCancelledJob(t *testing.T) {
	if kind, addr, isWorker := strings.Cut(os.Getenv(frozenWorkerVariable), " "); isWorker {
		t.Fatal(runFrozenWorker(t.Context(), kind, addr))
	}
	name := t.Name()
	for _, kind := range []string{"default", "fixed", "assigned"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			const backlog = 2000
			check := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			addr := startSecured(t, []string{"127.0.0.1"}, time.Hour, false).server.Addr().String()
			c, err := client.Dial(t.Context(), addr, client.Options{})
			check(err)
			defer c.Close()
			producer := c.Producer(client.ProducerOptions{Create: true})
			send := func(body string, n int) []client.SendResult { // the key keeps all jobs in one queue
				messages := slices.Repeat([]*client.Message{{Key: "k", Body: []byte(body)}}, n)
				sent, err := producer.SendBatch(t.Context(), "t", messages)
				check(err)
				return sent
			}
			jobs := send(".", backlog)

			output, err := os.Create(filepath.Join(t.TempDir(), "started"))
			check(err)
			defer output.Close()
			started := func() []byte {
				bodies, err := os.ReadFile(output.Name())
				check(err)
				return bodies
			}
			worker := exec.Command(os.Args[0], "-test.run=^"+name+"$")
			worker.Env, worker.Stdout = append(os.Environ(), frozenWorkerVariable+"="+kind+" "+addr), output
			worker.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
			check(worker.Start())
			defer worker.Wait()
			defer worker.Process.Kill()

			_, err = syscall.Wait4(worker.Process.Pid, nil, syscall.WUNTRACED, nil)
			check(err)
			frozenLongEnough, before := time.After(freezeTime), len(started())
			if before < freezeAfterJobs {
				t.Fatalf("the worker has exited after %d jobs: %s", before, started())
			}
			for _, job := range slices.Backward(jobs) { // the worker hears last of the jobs that it would start first
				_, err := c.CancelJob(t.Context(), client.JobRef{ID: job.ID, Topic: "t", Group: "g"})
				if !errors.Is(err, client.ErrJobEnded) {
					check(err)
				}
			}
			send("!", 1)
			<-frozenLongEnough
			check(worker.Process.Signal(syscall.SIGCONT))

			testwait.Until(t, "the new job has started", func() bool { return bytes.Contains(started(), []byte("!")) })
			// A handler that was being called at the freeze had not written its byte yet.
			if cancelled := len(started()) - before - 1; cancelled > frozenWorkers {
				t.Errorf("%d cancelled jobs have started", cancelled)
			}
		})
	}
}
