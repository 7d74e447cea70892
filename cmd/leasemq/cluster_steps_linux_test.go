package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

const (
	ledgerEnv      = "LEASEMQ_TEST_LEDGER" // makes the test binary a worker that appends to this file
	ledgerChildren = 50
)

type ledgerArgs struct{ Parent, Child int }

var (
	ledgerParent = task.NewWithResult[ledgerArgs, int]("parent", task.WithSteps())
	ledgerChild  = task.NewWithResult[ledgerArgs, int]("child")
)

// ledgerLine is an observation of a worker.
type ledgerLine struct {
	Event string // "ran" within a step's function, "saved" after the step has returned, "child", or an event of orderWorker
	Name  string // of the step or the child, with the number of its parent
	Value string // a random text for a step, or the id of a child
	Token uint64
}

func init() {
	if path := os.Getenv(ledgerEnv); path != "" {
		log.Fatal(runLedgerWorker(path, os.Getenv("LEASEMQ_ADDR")))
	}
}

func runLedgerWorker(path, addrs string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	record := func(ctx context.Context, event, name, value string) {
		if err := json.NewEncoder(file).Encode(ledgerLine{event, name, value, task.Delivery(ctx).Token}); err != nil {
			log.Fatal(err)
		}
	}
	run := func(ctx context.Context, name string, a ledgerArgs) error {
		name = fmt.Sprint(name, " ", a.Parent)
		value, err := step.Run(ctx, name, func(ctx context.Context) (string, error) {
			value := rand.Text()
			record(ctx, "ran", name, value)
			return value, nil
		})
		if err == nil {
			record(ctx, "saved", name, value)
		}
		return err
	}
	var mux task.Mux
	orderWorker{path, record}.handle(&mux)
	task.HandleWithResult(&mux, ledgerChild, func(ctx context.Context, a ledgerArgs) (int, error) {
		record(ctx, "child", fmt.Sprint(a), task.Delivery(ctx).ID.String())
		return a.Parent * a.Child, nil
	})
	task.HandleWithResult(&mux, ledgerParent, func(ctx context.Context, a ledgerArgs) (int, error) {
		if err := run(ctx, "begin", a); err != nil {
			return 0, err
		}
		children := map[int]ledgerArgs{}
		for i := range ledgerChildren {
			children[i] = ledgerArgs{a.Parent, i}
		}
		results, err := step.Gather(ctx, "children", ledgerChild, children)
		if err != nil {
			return 0, err
		}
		if err := run(ctx, "middle", a); err != nil {
			return 0, err
		}
		if err := step.Sleep(ctx, "sleep", time.Duration(a.Parent%4)*300*time.Millisecond); err != nil {
			return 0, err
		}
		sum, err := step.Wait[int](ctx, "signal", time.Hour)
		if err != nil {
			return 0, err
		}
		for _, result := range results {
			sum += result
		}
		return sum, run(ctx, "end", a)
	})
	c, err := client.Dial(context.Background(), addrs, client.Options{DialFor: patience})
	if err != nil {
		return err
	}
	return mux.Work(context.Background(), c, client.Handlers(4), func(o *client.ConsumerOptions) { o.CloseGrace = 700 * time.Millisecond })
}

// Each round starts two parents and two orders, continues a chat, and kills a worker or the leader while they are at work.
func TestStepsKeepALedgerThroughKills(t *testing.T) {
	testsize.NeedLong(t, "it kills 100 processes")
	const kills, parentsPerKill = 100, 2
	random, nodes := testsize.Rand(t), startCluster(t, devCertificates(t))
	succeeds(t, "", "group", "create", "tasks", "--if-not-exists", "--heartbeats", "realtime", "--addr", nodes.addrs())
	succeeds(t, "", "group", "create", "orders", "--if-not-exists", "--heartbeats", "realtime", "--back-off", "none", "--addr", nodes.addrs())
	path := filepath.Join(t.TempDir(), "ledger")
	noError(t, os.WriteFile(path, nil, 0o600))
	size := func() int64 {
		info, err := os.Stat(path)
		noError(t, err)
		return info.Size()
	}
	startWorker := func() (kill func()) {
		worker := exec.Command(os.Args[0])
		worker.Env = append(os.Environ(), ledgerEnv+"="+path, "LEASEMQ_ADDR="+nodes.addrs())
		worker.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		noError(t, worker.Start())
		kill = func() { worker.Process.Kill(); worker.Wait() }
		t.Cleanup(kill)
		return kill
	}
	killWorker := []func(){startWorker(), startWorker()}
	c, err := client.Dial(t.Context(), nodes.addrs(), client.Options{DialFor: patience})
	noError(t, err)
	defer c.Close()
	producer := c.Producer(client.ProducerOptions{Create: true})
	desk := newOrderDesk(t, c, producer, path)

	var jobs []*task.Job[int]
	signalled, leaders := 0, 0
	signalUpTo := func(end int) {
		for ; signalled < end; signalled++ {
			eventually(t, "a signal", func() error {
				if err := jobs[signalled].Signal(t.Context(), "signal", signalled); !errors.Is(err, client.ErrJobEnded) {
					return err
				}
				return nil // an earlier try has arrived, or else the job's result is wrong
			})
		}
	}
	for range kills {
		leader, killAt := nodes.leader(t, 0), size()+1+random.Int64N(3000)
		desk.startRound()
		for range parentsPerKill {
			job, err := ledgerParent.Send(t.Context(), producer, ledgerArgs{Parent: len(jobs)})
			noError(t, err)
			jobs = append(jobs, job)
		}
		signalUpTo(len(jobs) - random.IntN(8)) // some signals come before their wait, and some after it
		testwait.Until(t, "more lines in the ledger", func() bool { return size() >= killAt })
		if i := random.IntN(3); i < len(killWorker) {
			killWorker[i]()
			killWorker[i] = startWorker()
		} else {
			noError(t, leader.Kill())
			leader.start(t)
			leaders++
		}
	}
	signalUpTo(len(jobs))

	ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
	defer cancel()
	for i, job := range jobs {
		if sum, err := job.Wait(ctx); err != nil || sum != i+i*ledgerChildren*(ledgerChildren-1)/2 {
			t.Fatalf("parent %d has the sum %d and the error %v", i, sum, err)
		}
	}
	var topic struct{ Sent uint64 }
	noError(t, json.Unmarshal([]byte(succeeds(t, "", "topic", "show", "tasks", "-o", "json", "--addr", nodes.addrs()).stdout), &topic))
	if want := len(jobs) * (1 + ledgerChildren); topic.Sent != uint64(want) {
		t.Errorf("the topic has got %d messages, want %d", topic.Sent, want)
	}
	desk.finish(ctx)
	lines := readLedger(t, path)
	desk.check(lines)
	events := checkLedger(t, lines, len(jobs))
	t.Logf("%d workers and %d leaders were killed, and the ledger has these lines: %v", kills-leaders, leaders, events)
}

func readLedger(t *testing.T, path string) (lines []ledgerLine) {
	text, err := os.ReadFile(path)
	noError(t, err)
	for line := range strings.Lines(string(text)) {
		var l ledgerLine
		noError(t, json.Unmarshal([]byte(line), &l))
		lines = append(lines, l)
	}
	return lines
}

// checkLedger checks the lines of the parents and their children. It returns the number of lines for each event.
func checkLedger(t *testing.T, lines []ledgerLine, parents int) map[string]int {
	events, first, lastRun := map[string]int{}, map[string]ledgerLine{}, map[string]uint64{}
	for _, l := range lines {
		events[l.Event]++
		switch known, ok := first[l.Name]; {
		case l.Event == "ran":
			lastRun[l.Name] = max(lastRun[l.Name], l.Token)
		case l.Event != "saved" && l.Event != "child":
		case ok && l.Value != known.Value:
			t.Errorf("%q has two values or ids: %+v and %+v", l.Name, known, l)
		case !ok || l.Token < known.Token:
			first[l.Name] = l
		}
	}
	for name, token := range lastRun {
		if token > first[name].Token {
			t.Errorf("step %q ran with the token %d, after it was saved with %d", name, token, first[name].Token)
		}
	}
	if want := parents * (3 + ledgerChildren); len(first) != want {
		t.Errorf("the ledger has %d steps and children, want %d", len(first), want)
	}
	return events
}
