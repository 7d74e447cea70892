package client_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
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
	frozenWorkers = 4
	freezeTime    = time.Second
)

// runFrozenWorker writes the body of each job that it starts to its standard output, until it is killed.
func runFrozenWorker(ctx context.Context, kind, addr string) error {
	c, err := client.Dial(ctx, addr, client.Options{})
	if err != nil {
		return err
	}
	var isResumed atomic.Bool // jobs are slow until then, so that the backlog lasts
	handle := func(_ context.Context, d *client.Delivery) error {
		body, err := d.Body()
		os.Stdout.Write(body)
		if began := time.Now(); !isResumed.Load() {
			time.Sleep(time.Millisecond)
			isResumed.CompareAndSwap(false, time.Since(began) >= freezeTime)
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
			const backlog, freezeAfterJobs = 2000, 100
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

			testwait.Until(t, "the worker is busy", func() bool { return len(started()) >= freezeAfterJobs })
			check(worker.Process.Signal(syscall.SIGSTOP))
			_, err = syscall.Wait4(worker.Process.Pid, nil, syscall.WUNTRACED, nil)
			check(err)
			frozenLongEnough, before := time.After(freezeTime), len(started())
			if before > backlog/2 {
				t.Skipf("the machine was too slow to freeze the worker amid its backlog: %d jobs have started", before)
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
