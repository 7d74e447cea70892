//go:build linux

package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"syscall"
)

// command prepares a program that uses the trial's broker and version.
func (t *trial) command(program string, args ...string) *exec.Cmd {
	c := exec.Command(program, args...)
	c.Env = append(os.Environ(), "LEASEMQ_ADDR="+t.broker.Addr,
		"LEASEMQ_BINARY="+besideSelf("leasemq"), "PYTHONPATH="+besideSelf("python"))
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return c
}

// leasemq runs a command, and returns its output.
func (t *trial) leasemq(args ...string) []byte {
	c := t.command(besideSelf("leasemq"), args...)
	var stderr bytes.Buffer
	c.Stderr = &stderr
	output, err := c.Output()
	if err != nil {
		must(fmt.Errorf("%v: %w: %s", c, err, &stderr))
	}
	return output
}

// measureBulk measures a command that changes all jobs, and checks the count that it reports in a field of its JSON.
func (t *trial) measureBulk(field string, args ...string) {
	var output []byte
	t.measure(func() { output = t.leasemq(append(args, "-o", "json")...) })
	var report map[string]any
	must(json.Unmarshal(output, &report))
	expect(fmt.Sprintf("%q in %s", field, bytes.TrimSpace(output)), report[field], any(float64(t.numJobs)))
}

// recordRemoval checks that no job is left, and then counts all as done.
func (t *trial) recordRemoval() {
	left := t.backlog()
	expect("jobs left", left.Open+left.Delayed+left.Dead, 0)
	for job := range t.numJobs {
		t.record(job)
	}
}

func recallByCommand(t *trial) {
	t.fill()
	t.measureBulk("done", "delay", "recall", "--topic", topic, "--tag", tag)
	t.recordRemoval()
}
