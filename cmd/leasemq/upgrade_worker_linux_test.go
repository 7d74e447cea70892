package main

import (
	"bufio"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// upgradeWorkerArg makes the test binary a process of "leasemq work --persistent". A variable would not do, because
// this release's "leasemq work" is the same binary.
const upgradeWorkerArg = "upgrade-worker"

// The values of max-in-flight that the worker states before and after its own upgrade.
const (
	oldStatedLimit = 7
	newStatedLimit = 9
)

func init() {
	if len(os.Args) == 4 && os.Args[1] == upgradeWorkerArg {
		serveUpgradeJobs(os.Args[2], os.Args[3])
		os.Exit(0)
	}
}

// serveUpgradeJobs prints the key of each job of loadTopic. A job of the topic "waits" saves and prints a random value,
// waits for a signal, and returns both values.
func serveUpgradeJobs(loadTopic, limit string) {
	in, out := bufio.NewScanner(os.NewFile(3, "in")), os.NewFile(4, "out")
	fmt.Fprintf(out, `{"type":"ready","subscriptions":[{"topic":"waits","group":"waits","steps":true},`+
		`{"topic":%q,"group":"stating","concurrency":4,"rules":{"max-in-flight":%s}}]}`+"\n", loadTopic, limit)
	const begin, save, wait = 1, 2, 3 // the numbers of the requests
	var value string                  // of the one job of "waits" that runs
	for in.Scan() {
		var line struct {
			Type, Topic, Key, Data, Stopped string
			Job, Request                    int
			Saved                           bool
		}
		if err := json.Unmarshal(in.Bytes(), &line); err != nil {
			log.Fatal(err)
		}
		reply := func(format string, args ...any) {
			fmt.Fprintf(out, `{"job":%d,%s}`+"\n", line.Job, fmt.Sprintf(format, args...))
		}
		switch {
		case line.Type == "job" && line.Topic == loadTopic:
			fmt.Println("job", line.Key)
			reply(`"type":"done"`)
		case line.Type == "job":
			reply(`"type":"step","request":%d,"op":"begin","name":"draw"`, begin)
		case line.Type != "step":
		case line.Stopped != "":
			reply(`"type":"fail"`)
		case line.Request == begin && !line.Saved:
			value = rand.Text()
			fmt.Println("value", value)
			reply(`"type":"step","request":%d,"op":"save","name":"draw","data":%q`, save, value)
		case line.Request == wait:
			reply(`"type":"done","result":%q`, value+" "+line.Data)
		default:
			if line.Saved {
				value = line.Data
			}
			reply(`"type":"step","request":%d,"op":"wait","name":"go"`, wait)
		}
	}
}

// oldWorker is "leasemq work" of the old release. It reads the load in a group of its own, for which it states a rule,
// and has suspended two jobs.
type oldWorker struct {
	t         *testing.T
	client    *client.Client
	loadTopic string
	printed   logtest.Buffer
	stop      func()
	suspended []client.JobRef
}

// startOldWorker returns when both jobs are suspended. The broker at addr must still run the old release.
func startOldWorker(t *testing.T, old, addr, loadTopic string) *oldWorker {
	w := &oldWorker{t: t, loadTopic: loadTopic}
	w.start(old, addr, oldStatedLimit)
	for range 2 {
		sent, err := w.client.Producer(client.ProducerOptions{Create: true}).Send(within(t), &client.Message{Topic: "waits"})
		noError(t, err)
		job := client.JobRef{Topic: "waits", ID: sent.ID}
		w.suspended = append(w.suspended, job)
		testwait.Until(t, "the suspension of a job", func() bool {
			for j, err := range w.client.SuspendedJobs(t.Context(), "waits", client.SuspendedQuery{}) {
				if err == nil && j.ID == job.ID {
					return true
				}
			}
			return false
		})
	}
	w.awaitLimit(oldStatedLimit)
	return w
}

func (w *oldWorker) start(program, addr string, limit int) {
	t := w.t
	c, err := client.Dial(t.Context(), addr, client.Options{DialFor: patience})
	noError(t, err)
	t.Cleanup(func() { c.Close() })
	self, err := os.Executable()
	noError(t, err)
	work := exec.CommandContext(t.Context(), program, "work", "--addr", addr, "--persistent", "--",
		self, upgradeWorkerArg, w.loadTopic, strconv.Itoa(limit))
	work.Stdout, work.Stderr = &w.printed, t.Output()
	noError(t, work.Start())
	t.Cleanup(func() { _ = work.Wait() })
	w.client = c
	w.stop = func() {
		noError(t, work.Process.Signal(syscall.SIGTERM))
		noError(t, work.Wait())
	}
}

// finish checks that the worker and its rule have outlasted the upgrade, and shuts it down. The load must have ended.
// It returns the number of jobs of the load that the worker has run.
func (w *oldWorker) finish() int64 {
	t := w.t
	w.resume(0)
	w.awaitLimit(oldStatedLimit)
	testwait.Until(t, "the old worker's jobs", func() bool {
		rows, err := w.client.Backlog(within(t), client.BacklogFilter{Group: "stating"})
		return err == nil && len(rows) == 1 && rows[0].Open == 0
	})
	w.stop()
	keys := slices.Sorted(slices.Values(w.printedAfter("job ")))
	jobs := len(slices.Compact(keys))
	if repeats := len(keys) - jobs; repeats > 0 {
		t.Errorf("the old worker has repeated %d jobs", repeats)
	}
	return int64(jobs)
}

// checkSuccessor starts this release's worker at addr. It must resume the second job, and loosen the stated rule.
func (w *oldWorker) checkSuccessor(addr string) {
	self, err := os.Executable()
	noError(w.t, err)
	w.start(self, addr, newStatedLimit)
	w.resume(1)
	w.awaitLimit(newStatedLimit)
	w.stop()
}

// resume signals a suspended job, and checks that its result has the value that it saved before the upgrade.
func (w *oldWorker) resume(n int) {
	t, job := w.t, w.suspended[n]
	eventually(t, "a signal", func() error {
		_, err := w.client.Signal(within(t), job, "go", []byte("true"))
		return err
	})
	end, err := w.client.Wait(within(t), job)
	noError(t, err)
	values := w.printedAfter("value ")
	if len(values) != len(w.suspended) || string(end.Result) != values[n]+" true" {
		t.Errorf("job %d is %s with the result %q, and the steps have drawn %q", n, end.Ending, end.Result, values)
	}
}

func (w *oldWorker) awaitLimit(want int) {
	eventually(w.t, "the stated rule", func() error {
		group, err := w.client.ShowGroup(within(w.t), "stating")
		if err == nil && int(group.Rules.MaxInFlight) != want {
			return fmt.Errorf("max-in-flight is %d, want %d", group.Rules.MaxInFlight, want)
		}
		return err
	})
}

func (w *oldWorker) printedAfter(prefix string) (texts []string) {
	for line := range strings.Lines(w.printed.String()) {
		if text, ok := strings.CutPrefix(line, prefix); ok {
			texts = append(texts, strings.TrimSpace(text))
		}
	}
	return texts
}
