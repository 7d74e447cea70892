package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// lastingRules keep leases, sessions and back-offs from ending by themselves during a test.
const lastingRules = "--profile jobs --invisible 5h --session-timeout 5m --back-off fixed --back-off-min 5h"

// rollback adds jobs with this release, and inspects and finishes them with the commands of an old one. Its Go worker runs
// through all restarts.
type rollback struct {
	*testing.T
	old, addr string // the old binary, and the broker or the nodes
	producer  *client.Producer
	queries   []string // the commands whose output is compared
	endings   []func() // each finishes open jobs, and checks their outcome

	repaired context.Context // once it has ended, the jobs of the Go worker succeed
	repair   func()

	mu   sync.Mutex
	runs map[string]int // by job id and step
}

// stateTask is a task whose argument names the state that it seeks until the repair.
var stateTask = task.NewWithResult[stateArgs, string]("seek", task.WithSteps())

type stateArgs struct{ State string }

func newRollback(t *testing.T, old, addr string) *rollback {
	c, err := client.Dial(t.Context(), addr, client.Options{DialFor: patience})
	noError(t, err)
	r := &rollback{T: t, old: old, addr: addr, runs: map[string]int{}}
	r.producer = c.Producer(client.ProducerOptions{})
	r.repaired, r.repair = context.WithCancel(t.Context())
	r.queries = []string{"dlq list --group tasks"}
	r.createGroup("tasks", "--ordered")
	var mux task.Mux
	task.HandleWithResult(&mux, stateTask, r.seekState)
	var working sync.WaitGroup
	t.Cleanup(func() { working.Wait(); c.Close() })
	working.Go(func() { _ = mux.Work(t.Context(), c, client.Handlers(8)) })
	return r
}

// seekState saves one step and the failure of a parallel one. The result of the job shows both.
func (r *rollback) seekState(ctx context.Context, args stateArgs) (string, error) {
	count := func(name string) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.runs[task.Delivery(ctx).ID.String()+" "+name]++
	}
	var reserved string
	var branches errgroup.Group
	branches.Go(func() (err error) {
		reserved, err = step.Run(ctx, "reserve", func(context.Context) (string, error) { count("reserve"); return "reserved", nil })
		return err
	})
	branches.Go(func() error {
		charge := func(context.Context) (int, error) { count("charge"); return 0, errors.New("declined") }
		_, err := step.Try(ctx, "charge", charge, step.Retries(0))
		return err
	})
	err := branches.Wait()
	if _, saved := errors.AsType[*step.FailedError](err); !saved {
		return "", err
	}
	result := fmt.Sprint(reserved, " declined=", strings.Contains(err.Error(), "declined"))
	if args.State == "suspended" {
		_, err := step.Wait[int](ctx, "approval", 5*time.Hour)
		return result, err
	}
	return result, step.Do(ctx, "finish", func(context.Context) error {
		switch {
		case r.repaired.Err() != nil:
		case args.State == "retrying":
			return errors.New("try again")
		case args.State == "dead":
			return client.ErrReject("give up")
		case args.State == "leased":
			<-r.repaired.Done()
		}
		count("finish")
		return nil
	})
}

// run runs a command of this release.
func (r *rollback) run(line string) string {
	r.Helper()
	return succeeds(r.T, "", strings.Fields(line+" --addr "+r.addr)...).stdout
}

// runOld runs a command of the old release.
func (r *rollback) runOld(line string) string {
	r.Helper()
	return runRelease(r.T, r.old, r.addr, line)
}

// createGroup creates a topic, and a group of the same name that reads it.
func (r *rollback) createGroup(name, flags string) {
	r.run("topic create --if-not-exists --queues 1 " + name)
	r.run(fmt.Sprintf("group create %s --if-not-exists --topic %[1]s %s %s", name, lastingRules, flags))
	r.queries = append(r.queries, "group show "+name, "topic show "+name, "delay list --topic "+name)
}

func (r *rollback) send(m *client.Message) client.SendResult {
	sent, err := r.producer.Send(within(r.T), m)
	noError(r.T, err)
	r.queries = append(r.queries, "message show "+sent.ID.String())
	return sent
}

// await waits until the job of a message has a state in its only group.
func (r *rollback) await(id client.MessageID, state string) (job messagejson.Job) {
	r.Helper()
	eventually(r.T, fmt.Sprintf("%s is %s", id, state), func() error {
		var m messagejson.Status
		out := r.run("message show -o json " + id.String())
		noError(r.T, json.Unmarshal([]byte(out), &m))
		if len(m.Groups) == 1 {
			job = m.Groups[0]
		}
		if stateNameOf(&m, &job) != state {
			return errors.New(out)
		}
		return nil
	})
	return job
}

// stateNameOf translates the JSON values of a state into its name. A job with an order key that is not leased counts as
// blocked, because the worker would have started it otherwise.
func stateNameOf(m *messagejson.Status, job *messagejson.Job) string {
	switch state := client.JobState(job.State); {
	case m.Due != nil:
		return "delayed"
	case state != client.JobWaiting:
		return summary.StateName(state, client.Ending(job.Ending))
	case job.LeftS > 0:
		return "retrying"
	case m.OrderKey != "":
		return "blocked"
	}
	return "ready"
}

// addJobs adds jobs in all states, with the features that change what this release stores.
func (r *rollback) addJobs(round string) {
	r.addTasks(round)
	r.addCrashes(round + "-crash")
	r.addExpiry(round + "-expiry")
	r.addFiltered(round + "-filter")
	r.addUnsubscribed(round + "-unsubscribed")
	r.addDeferredRollback(round + "-transaction")
}

func (r *rollback) addTasks(round string) {
	for _, state := range []string{"delayed", "leased", "blocked", "cancelled", "suspended", "retrying", "done", "dead"} {
		m, err := stateTask.Message(stateArgs{state})
		noError(r.T, err)
		switch state {
		case "delayed":
			m.Delay = 5 * time.Hour
		case "leased", "blocked", "cancelled":
			m.OrderKey = round
		}
		sent := r.send(m)
		id, resume := sent.ID.String(), ""
		switch state {
		case "delayed":
			delayed, _ := sent.Delayed()
			resume = "delay reschedule --topic tasks --delay 1ms " + delayed.String()
		case "cancelled":
			r.run("message cancel " + id)
		case "suspended":
			resume = "message signal " + id + " approval 1"
		case "retrying": // its second failure also stores a change of its steps
			resume = "retry now --group tasks --id " + id
			r.await(sent.ID, state)
			r.run(resume)
			testwait.Until(r.T, "a second failure", func() bool { return *r.await(sent.ID, state).Attempt == 2 })
		case "dead":
			resume = "dlq retry --group tasks --id " + id
		case "leased":
			awaitText(r.T, "failed, handled", func() string { return r.run("message show " + id) })
		}
		r.await(sent.ID, state)
		r.endings = append(r.endings, func() {
			if resume != "" {
				r.runOld(resume)
			}
			r.wantTaskEnded(sent.ID, state)
		})
	}
}

// wantTaskEnded checks the result of a job that had a state, and that each of its steps has run exactly once.
func (r *rollback) wantTaskEnded(id client.MessageID, state string) {
	const wantResult = `"reserved declined=true"`
	want := map[string]int{"reserve": 1, "charge": 1, "finish": 1}
	if state == "cancelled" {
		r.await(id, state)
		clear(want)
	} else if job := r.await(id, "done"); job.Result == nil || *job.Result != wantResult || state == "leased" && *job.Attempt != 1 {
		r.Errorf("the job that was %s has ended as %+v", state, job)
	}
	if state == "suspended" {
		want["finish"] = 0
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range []string{"reserve", "charge", "finish"} {
		if got := r.runs[id.String()+" "+name]; got != want[name] {
			r.Errorf("the step %s of the job that was %s has run %d times, want %d", name, state, got, want[name])
		}
	}
}

// startVictim starts a worker whose first job kills it with SIGKILL.
func (r *rollback) startVictim(name string, flags ...string) *workProcess {
	w := &workTest{T: r.T, broker: &bench.Child{Addr: r.addr}, dir: r.TempDir()}
	work := []string{"-c", `export WORKER=$$; exec "$@"`, "sh", w.self(), "work", "--topic", name, "--group", name}
	return w.startCommand(exec.Command("sh", slices.Concat(work, flags, []string{"--", "sh", "-c", "kill -9 $WORKER"})...))
}

// killedBySignal is the exit code that package os reports for such a process.
const killedBySignal = -1

// addCrashes adds a job that kills two workers with wills. The broker forgives the second loss only if it closely follows
// the first, so a busy machine may need several tries.
func (r *rollback) addCrashes(prefix string) {
	try := 0
	testwait.Until(r.T, "a forgiven loss", func() bool {
		try++
		name := fmt.Sprint(prefix, try)
		r.createGroup(name, "")
		first, second := r.startVictim(name), r.startVictim(name)
		testwait.Until(r.T, "two wills", func() bool {
			return strings.Count(strings.ReplaceAll(r.run("session list -o json --group "+name), " ", ""), `"after_crash_s":0,`) == 2
		})
		id := r.send(&client.Message{Topic: name, Body: []byte(name)}).ID
		first.wantExit(killedBySignal)
		second.wantExit(killedBySignal)
		history := r.await(id, "ready").History
		if len(history) != 2 || !strings.Contains(history[1].Error, "process died") {
			r.Fatalf("the job that has killed two workers has the history %+v", history)
		}
		r.endings = append(r.endings, func() { r.wantEcho(name, id, []byte(name)) })
		return strings.Contains(history[0].Error, "this loss is not counted")
	})
}

// addExpiry adds a job whose lease expires after its session has missed heartbeats. The record of that expiry then does
// not hold the job back for a late ack.
func (r *rollback) addExpiry(name string) {
	r.createGroup(name, "--heartbeat 200ms")
	id := r.send(&client.Message{Topic: name, Body: []byte(name)}).ID
	r.startVictim(name, "--close-grace=0", "--invisible=2s").wantExit(killedBySignal)
	if job := r.await(id, "ready"); len(job.History) == 0 || len(list(r.T, r.run("session list -o json --group "+name))) != 1 {
		r.Fatalf("the lease has not expired before its session: %+v", job)
	}
	r.endings = append(r.endings, func() { r.wantEcho(name, id, []byte(name)) })
}

// addFiltered widens a filter as the gateway does, and sends random bodies that the producer stops compressing.
func (r *rollback) addFiltered(name string) {
	r.createGroup(name, "--tag old")
	r.run(fmt.Sprintf("group filter %s --topic %[1]s --tag old,new --yes", name))
	r.queries = append(r.queries, fmt.Sprintf("group filter %s --topic %[1]s", name))
	for _, tag := range []string{"old", "new"} {
		body := make([]byte, 20<<10)
		rand.Read(body)
		id := r.send(&client.Message{Topic: name, Tag: tag, Body: body}).ID
		r.endings = append(r.endings, func() { r.wantEcho(name, id, body) })
	}
}

func (r *rollback) addUnsubscribed(name string) {
	r.createGroup(name, "")
	r.send(&client.Message{Topic: name, Body: []byte("dropped")})
	r.run(fmt.Sprintf("group unsubscribe %s --topic %[1]s --yes", name))
	r.endings = append(r.endings, func() {
		r.runOld(fmt.Sprintf("group filter %s --topic %[1]s --all --yes", name))
		r.wantEcho(name, r.send(&client.Message{Topic: name, Body: []byte(name)}).ID, []byte(name))
	})
}

// addDeferredRollback adds a transaction of the gateway whose check was answered with a rollback.
func (r *rollback) addDeferredRollback(name string) {
	r.createGroup(name, "")
	m, err := (&bridge.Message{ID: name, Sender: "shop", Transactional: true}).ToBroker()
	noError(r.T, err)
	m.Topic = name
	sent := r.send(m)
	open, _ := sent.Delayed()
	gateway := bridge.New(bridge.Options{Addr: r.addr})
	defer gateway.Shutdown(within(r.T), func() {})
	const commit, fromCheck = false, true
	eventually(r.T, "the rollback", func() error {
		return gateway.UpstreamOf("").EndTransaction(within(r.T), name, bridge.Delayed{ID: open}, commit, fromCheck)
	})
	r.endings = append(r.endings, func() {
		rows := list(r.T, r.runOld("delay list -o json --topic "+name))
		if len(rows) != 1 || rows[0]["id"] == open.String() || rows[0]["calendar"] != false {
			r.Fatalf("the old release lists the deferred rollback of %s as %v", open, rows)
		}
		r.runOld(fmt.Sprint("delay recall --topic ", name, " ", rows[0]["id"]))
	})
}

// echo lets a worker of the old release finish the jobs of a group, with their bodies as their results.
func (r *rollback) echo(name string) {
	r.runOld(fmt.Sprintf("work --topic %s --group %[1]s --until-empty --result stdout -- cat", name))
}

func (r *rollback) wantEcho(name string, id client.MessageID, body []byte) {
	r.echo(name)
	job := r.await(id, "done")
	if !bytes.Equal(job.ResultBase64, body) && (job.Result == nil || *job.Result != string(body)) {
		r.Errorf("the result of the job in %s is not its body: %.300v", name, job)
	}
}

func (r *rollback) finishJobs() {
	r.repair()
	for _, end := range r.endings {
		end()
	}
}
