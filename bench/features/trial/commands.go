//go:build linux

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"os/exec"
	"slices"

	"github.com/leasemq/leasemq/client"
)

func (t *trial) leasemq(args ...string) *exec.Cmd { return t.command(besideSelf("leasemq"), args...) }

// measureCommand measures a command with its start, and returns its output.
func (t *trial) measureCommand(input []byte, args ...string) (output []byte) {
	c := t.leasemq(args...)
	c.Stdin = bytes.NewReader(input)
	t.measure(func() { output = <-start(c) })
	return output
}

func sendByCommand(t *trial) {
	t.measureCommand(t.jsonLines(0, t.numJobs), "send", "--topic", topic, "--format", "jsonl")
	t.checkStored()
}

func popByCommand(t *trial) {
	t.fill()
	t.recordLines(t.measureCommand(nil, "pop", "--topic", topic, "--group", group, "--until-empty"))
	t.awaitEnd()
}

// fillAndFail sends the jobs, and makes them dead or retrying if the feature says so.
func (t *trial) fillAndFail() {
	t.fill()
	failure := map[action]error{reject: client.ErrReject("rejected"), failOnce: errFirstAttempt}[t.action]
	if failure == nil {
		return
	}
	working, stop := context.WithCancel(ctx)
	go func() {
		await(func() bool {
			b := t.backlog()
			return b.Ready+b.Leased == 0
		})
		stop()
	}()
	must(t.client.Work(working, group, topic, func(context.Context, *client.Delivery) error { return failure }, client.Handlers(defaultHandlers)))
}

// bulk measures a command that removes all jobs, or makes them ready again.
func bulk(args ...string) func(*trial) {
	return func(t *trial) {
		t.fillAndFail()
		var report struct{ Done int }
		must(json.Unmarshal(t.measureCommand(nil, slices.Concat(args, []string{"-o", "json"})...), &report))
		expect("jobs that the command reports", report.Done, t.numJobs)
		if !slices.Contains(args, "retry") {
			t.checkRemoved()
			return
		}
		t.action = ""
		t.drain()
	}
}

func listDead(t *trial) {
	t.fillAndFail()
	var letters []struct{ ID string }
	must(json.Unmarshal(t.measureCommand(nil, "dlq", "list", "--group", group, "--all", "-o", "json"), &letters))
	jobs := map[string]int{}
	for job, id := range t.ids {
		jobs[id.String()] = job
	}
	for _, letter := range letters {
		t.record(jobs[letter.ID])
	}
}
