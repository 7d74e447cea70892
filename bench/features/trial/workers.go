//go:build linux

package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client"
)

const defaultHandlers = 8

// workInGo measures how fast Client.Work drains a backlog.
func workInGo(t *trial) {
	t.fill()
	handle := func(_ context.Context, d *client.Delivery) error {
		if t.handle != nil {
			if err := t.handle(t, d); err != nil {
				return err
			}
		}
		t.record(numberOf(get(d.Body())))
		return nil
	}
	t.measure(func() {
		go func() {
			must(t.client.Work(ctx, group, topic, handle, client.Handlers(cmp.Or(t.handlers, defaultHandlers))))
		}()
		<-t.allDone
		t.awaitAcks()
	})
}

// workInPython measures an app of worker.py.
func workInPython(app string) func(*trial) {
	return func(t *trial) { t.workInProcess(t.command(*python, "-m", "leasemq", "worker:"+app)) }
}

// workInProcess measures how fast a worker drains a backlog, without the time of its start. The worker prints the
// number of each job that it has done.
func (t *trial) workInProcess(worker *exec.Cmd) {
	must(t.client.PauseGroup(ctx, group, time.Hour))
	t.fill()
	output := make(chan []byte)
	var stdout, stderr bytes.Buffer
	worker.Stdout, worker.Stderr = &stdout, &stderr
	must(worker.Start())
	go func() {
		if err := worker.Wait(); err != nil {
			must(fmt.Errorf("%v: %w: %s", worker, err, &stderr))
		}
		output <- stdout.Bytes()
	}()
	await(func() bool {
		for _, err := range t.client.Sessions(ctx, group) {
			must(err)
			return true
		}
		return false
	})
	t.measure(func() {
		must(t.client.ResumeGroup(ctx, group))
		t.awaitAcks()
	})
	must(worker.Process.Signal(syscall.SIGTERM))
	for line := range bytes.Lines(<-output) {
		t.record(numberOf(line))
	}
}
