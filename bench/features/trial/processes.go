//go:build linux

package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"sync"
	"syscall"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// command prepares a program that uses the trial's broker and version.
func (t *trial) command(program string, args ...string) *exec.Cmd {
	c := exec.Command(program, args...)
	c.Env = append(os.Environ(), "LEASEMQ_ADDR="+t.addr, "LEASEMQ_BINARY="+besideSelf("leasemq"),
		"PYTHONPATH="+besideSelf("python"), "ACTION="+string(t.action))
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return c
}

// start runs a program whose failure ends the trial. The channel receives its output when it has exited.
func start(c *exec.Cmd) <-chan []byte {
	output := make(chan []byte)
	var stdout, stderr bytes.Buffer
	c.Stderr = &stderr
	if c.Stdout == nil {
		c.Stdout = &stdout
	}
	must(c.Start())
	go func() {
		if err := c.Wait(); err != nil {
			must(fmt.Errorf("%v: %w: %s", c, err, &stderr))
		}
		output <- stdout.Bytes()
	}()
	return output
}

// workInProcess measures how fast a worker drains a backlog, without the time of its start. The worker prints the
// start of the body of each job that it has done.
func (t *trial) workInProcess(worker *exec.Cmd) {
	t.setPause(protocol.PauseForever)
	output := start(worker)
	t.fill()
	await(func() bool {
		for _, err := range t.client.Sessions(ctx, group) {
			must(err)
			return true
		}
		return false
	})
	t.measure(func() {
		t.setPause(protocol.EndPause)
		t.awaitEnd()
	})
	must(worker.Process.Signal(syscall.SIGTERM))
	t.recordLines(<-output)
	t.checkResults()
}

// setPause does without package admin, because this program must also compile with the previous release.
func (t *trial) setPause(ms uint64) {
	must(plumbing.UpdateGroup(ctx, t.client, group, protocol.GroupRules{PauseMs: ms}))
}

func workInPython(t *trial) { t.workInProcess(t.command(*python, "-m", "leasemq", "worker:app")) }

func workInPreviousGo(t *trial) { t.workInProcess(t.command(*released, "-worker")) }

// serveAsWorker is the process of workInPreviousGo.
func serveAsWorker() error {
	working, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	c, err := client.Dial(ctx, os.Getenv("LEASEMQ_ADDR"), client.Options{})
	if err != nil {
		return err
	}
	defer c.Close()
	var mu sync.Mutex
	var done []byte
	err = c.Work(working, group, topic, func(_ context.Context, d *client.Delivery) error {
		body, err := d.Body()
		if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		done = append(append(done, body[:headBytes]...), '\n')
		return nil
	}, client.Handlers(defaultHandlers))
	if err != nil {
		return err
	}
	_, err = os.Stdout.Write(done)
	return err
}

func workWithProcesses(t *trial) {
	t.workInProcess(t.leasemq("work", "--topic", topic, "--group", group, "--workers", fmt.Sprint(defaultHandlers),
		"--", "sh", "-c", `read -r body; echo "$body"`))
}

func workPersistently(t *trial) {
	t.workInProcess(t.leasemq("work", "--topic", topic, "--group", group, "--persistent", "--", os.Args[0], "-persistent"))
}

// servePersistently is the process of workPersistently.
func servePersistently(a action) {
	lines, replies, done := json.NewDecoder(os.NewFile(3, "")), os.NewFile(4, ""), bufio.NewWriter(os.Stdout)
	defer done.Flush()
	fmt.Fprintf(replies, `{"type":"ready","concurrency":%d}`+"\n", defaultHandlers)
	for {
		var line struct {
			Type, Body, Error string
			Job, Attempt      int
		}
		if lines.Decode(&line) != nil || line.Type == "stop" {
			return
		}
		reply := func(kind, more string) { fmt.Fprintf(replies, `{"type":%q,"job":%d%s}`+"\n", kind, line.Job, more) }
		switch {
		case line.Type == "saved" && line.Error == "":
			reply("done", "")
			continue
		case line.Type != "job":
			log.Fatalf("unexpected line %+v", line)
		case a == failOnce && line.Attempt == 1:
			reply("fail", `,"error":"the first attempt fails"`)
			continue
		case a == checkpoint:
			reply("checkpoint", `,"data":`+strconv.Quote(line.Body))
		case a == setResult:
			reply("done", `,"result":`+strconv.Quote(line.Body))
		case a == emit:
			reply("output", `,"data":`+strconv.Quote(line.Body))
			reply("done", "")
		default:
			reply("done", "")
		}
		fmt.Fprintln(done, line.Body[:headBytes])
	}
}

// sendInPython starts the clock when the sender has read its messages, and stops it when the sender has stored them.
func sendInPython(t *trial) {
	sender := t.command(*python, besideSelf("python/sender.py"))
	in, out := get(sender.StdinPipe()), bufio.NewReader(get(sender.StdoutPipe()))
	start(sender)
	get(in.Write(t.jsonLines(0, t.numJobs)))
	exchangeLines := func() {
		get(io.WriteString(in, "\n"))
		get(out.ReadString('\n'))
	}
	exchangeLines()
	t.measure(exchangeLines)
	t.checkStored()
}
