package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

// The workers in the directory worker use the same names.
const topic, group = "jobs", "workers"

// workers starts the worker processes of a trial.
type workers struct {
	spec        trialSpec
	addr        string // of the cell's path
	brokers     *brokers
	started     int
	hasSeenByID map[uint64]bool // sessions
}

func newWorkers(spec trialSpec, addr string, b *brokers) *workers {
	dir := spec.Versions.Workers.Dir
	must(os.Setenv("LEASEMQ_BINARY", filepath.Join(dir, "leasemq")))
	must(os.Setenv("PYTHONPATH", filepath.Join(dir, "python")))
	return &workers{spec: spec, addr: addr, brokers: b, hasSeenByID: map[uint64]bool{}}
}

// start starts a worker of the cell's kind on the cell's path, and waits until it has registered.
func (w *workers) start(handlers int, finishWithin time.Duration) *process {
	v, c := w.spec.Versions.Workers, w.spec.Cell
	worker, n := filepath.Join(v.Dir, "worker"), strconv.Itoa(handlers)
	flags := []string{"--addr", w.addr, "--finish-within", finishWithin.String()}
	if c.Path.isStated() {
		flags = append(flags, "--behind-proxy")
	}
	if c.Event == killTwelve {
		flags = append(flags, "--prefetch", strconv.Itoa(fixedPrefetch))
	}
	var args []string
	switch c.Worker {
	case goWork, goClose:
		args = append([]string{worker, string(c.Worker), "--handlers", n}, flags...)
	case python:
		args = append([]string{w.spec.Python, "-m", "leasemq", "worker:app", "--concurrency", n}, flags...)
	case command:
		args = append([]string{filepath.Join(v.Dir, "leasemq"), "work", "--topic", topic, "--group", group, "--workers", n}, flags...)
		args = append(args, "--", worker, "job")
	}
	if c.Path == overTLS {
		args = append([]string{"env", "LEASEMQ_CA=ca.crt"}, args...)
	}
	return w.register(onWorkerHost(args...))
}

// startSpare starts the worker that takes jobs over. It is a Go worker beside the broker, so it starts a job as early
// as any worker can, and an outage of the path does not affect it.
func (w *workers) startSpare() {
	w.register([]string{filepath.Join(w.spec.Versions.Workers.Dir, "worker"), string(goWork), "--addr", w.brokers.addrs})
}

func (w *workers) register(args []string) *process {
	w.started++
	p := startProcess(fmt.Sprint("worker ", w.started), args...)
	await("the session of "+p.name, func(ctx context.Context) bool {
		isNew := false
		for s, err := range w.brokers.client.Sessions(ctx, group) {
			if err == nil && !w.hasSeenByID[s.ID] {
				w.hasSeenByID[s.ID], isNew = true, true
			}
		}
		if !isNew && p.hasExited() {
			abort("%s has exited at its start", p.name)
		}
		return isNew
	})
	return p
}
