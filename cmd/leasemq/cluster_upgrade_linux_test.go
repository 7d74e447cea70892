package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// release is a released commit, and the format that its clusters write.
type release struct {
	commit string
	format uint32
}

// upgradableReleases are the oldest and the five newest releases from which a cluster upgrades one node at a time.
var upgradableReleases = []release{
	{"486eae6", 8}, {"6c7f89e4", 10}, {"ed7e2e7a", 11}, {"ba6d8ed3", 12}, {"f381ecbc", 12}, {"08b6c059", 13},
}

// buildRelease returns the path of a release's binary.
func buildRelease(t *testing.T, commit string) string {
	testsize.NeedLong(t, "it compiles another release")
	if exec.Command("git", "cat-file", "-e", commit+"^{commit}").Run() != nil {
		t.Skipf("this clone does not have commit %s", commit)
	}
	dir := t.TempDir()
	script := `git -C ../.. archive "$1" | tar -x -C "$2" && GOWORK=off go -C "$2" build -trimpath -buildvcs=false -o leasemq ./cmd/leasemq`
	if out, err := exec.Command("sh", "-c", script, "sh", commit, dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return filepath.Join(dir, "leasemq")
}

// upgrade is a cluster, or a single broker, under load whose nodes run either release.
type upgrade struct {
	t     *testing.T
	old   string
	nodes testCluster

	sent    atomic.Int64
	handled sync.Map     // the keys of messages
	repeats atomic.Int64 // the calls of the handler for a key that it has had
	stop    func()       // ends the sender
}

func startUpgrade(t *testing.T, old string) *upgrade {
	u := startOldNodes(t, old, "retention: 1s\n")
	u.startLoad(u.nodes.addrs())
	return u
}

// startOldNodes starts a cluster of the old release, without load. settings are further lines of its configuration.
func startOldNodes(t *testing.T, old, settings string) *upgrade {
	u := &upgrade{t: t, old: old, nodes: testCluster{}}
	secret := writeSecret(t, "0123456789abcdef")
	members := fmt.Sprintf("[a=%s, b=%s, c=%s]", reservedAddr(t), reservedAddr(t), reservedAddr(t))
	for _, name := range []string{"a", "b", "c"} {
		n := &testNode{dir: t.TempDir(), plain: reservedAddr(t), web: reservedAddr(t)}
		n.config = writeConfig(t, fmt.Sprintf("node: %s\ncluster: %s\ncluster-secret-file: %s\nhttp: %s\n%s",
			name, members, secret, n.web, settings))
		u.nodes[name] = n
		u.start(name, old)
	}
	u.awaitWhole()
	return u
}

func (u *upgrade) start(name, program string) {
	n := u.nodes[name]
	n.Child = startProgram(u.t, program, n.dir, n.plain, "--config", n.config, "--segment-size", "1MiB")
}

func (u *upgrade) shutDown(name string) {
	u.t.Helper()
	if err := u.nodes[name].Stop(patience); err != nil {
		u.t.Fatal(err)
	}
}

// awaitWhole waits until all nodes are ready voters.
func (u *upgrade) awaitWhole() {
	u.t.Helper()
	for _, n := range u.nodes {
		n.awaitHTTP(u.t, "/readyz", http.StatusOK, "ready")
	}
	if len(u.nodes) > 1 {
		u.nodes.leader(u.t, 0)
	}
}

// restart starts a node with a program, which is "" for this release, and waits until more messages have been sent.
func (u *upgrade) restart(name, program string, empty bool) {
	u.t.Helper()
	if u.shutDown(name); empty {
		u.nodes[name].dir = u.t.TempDir()
	}
	u.start(name, program)
	u.awaitWhole()
	u.awaitSends(20)
}

func (u *upgrade) leadWith(name string) {
	u.t.Helper()
	succeeds(u.t, "", "cluster", "transfer", name, "--addr", u.nodes.addrs())
}

func (u *upgrade) awaitSends(count int64) {
	u.t.Helper()
	for range count {
		before := u.sent.Load()
		testwait.Until(u.t, "another send", func() bool { return u.sent.Load() > before })
	}
}

func (u *upgrade) startLoad(addr string) {
	t := u.t
	succeeds(t, "", "group", "create", "g", "--if-not-exists", "--addr", addr)
	c, err := client.Dial(t.Context(), addr, client.Options{DialFor: patience})
	if err != nil {
		t.Fatal(err)
	}
	var working, sending sync.WaitGroup
	var stopped atomic.Bool
	u.stop = func() { stopped.Store(true); sending.Wait() }
	t.Cleanup(func() { u.stop(); working.Wait(); c.Close() })
	p, body := c.Producer(client.ProducerOptions{Create: true}), make([]byte, 16<<10)
	rand.Read(body)
	send := func() {
		_, err := p.Send(t.Context(), &client.Message{Topic: "jobs", Key: fmt.Sprint(u.sent.Load()), Body: body})
		if err == nil {
			u.sent.Add(1)
		} else if t.Context().Err() == nil {
			t.Errorf("a send has failed: %v", err)
		}
	}
	send()
	sending.Go(func() {
		for pace := time.Tick(10 * time.Millisecond); !stopped.Load(); <-pace {
			send()
		}
	})
	working.Go(func() {
		_ = c.Consumer("g", "jobs", client.ConsumerOptions{}).Run(t.Context(), func(_ context.Context, d *client.Delivery) error {
			if _, repeated := u.handled.LoadOrStore(d.Key(), true); repeated {
				u.repeats.Add(1)
			}
			return nil
		})
	})
}

// finishLoad ends the sender, and waits until every confirmed message was delivered.
func (u *upgrade) finishLoad() {
	u.awaitSends(20)
	u.stop()
	for i := range u.sent.Load() {
		testwait.Until(u.t, fmt.Sprint("message ", i), func() bool { _, ok := u.handled.Load(fmt.Sprint(i)); return ok })
	}
}

// finish checks that the cluster uses the new format, and that every confirmed message was delivered.
func (u *upgrade) finish(from release) {
	t := u.t
	testwait.Until(t, "a snapshot of the new format", func() bool {
		paths, _ := filepath.Glob(filepath.Join(u.nodes["c"].dir, "snapshots", "*.snap"))
		return slices.ContainsFunc(paths, func(path string) bool {
			b, _ := os.ReadFile(path)
			return len(b) > 12 && binary.LittleEndian.Uint32(b[8:]) == codec.NewestFormat
		})
	})
	u.finishLoad()
	for _, m := range u.members() {
		if m.Format != codec.NewestFormat || m.Version != version() || m.Diverged {
			t.Errorf("the cluster has the member %+v", m)
		}
	}

	if from.format == codec.NewestFormat {
		return
	}

	// The old release stops at the data of the new one.
	u.shutDown("c")
	n := u.nodes["c"]
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	old, err := bench.StartChild(ctx, bench.ChildOptions{Program: u.old, Dir: n.dir, Listen: n.plain, Args: []string{"--config", n.config}})
	if err == nil {
		defer old.Kill()
		select {
		case <-old.Done():
		case <-ctx.Done():
			t.Fatal("the old release runs on data that it cannot read")
		}
	}
	u.start("c", "")
	u.awaitWhole()
}

func (u *upgrade) members() (members []memberLine) {
	out := succeeds(u.t, "", "cluster", "list", "--addr", u.nodes.addrs(), "-o", "json").stdout
	if err := json.Unmarshal([]byte(out), &members); err != nil {
		u.t.Fatal(err)
	}
	return members
}

// checkThatStepsWait upgrades the cluster while a worker has a job with steps.
func (u *upgrade) checkThatStepsWait() {
	t := u.t
	var upgraded atomic.Bool
	var postponements atomic.Int64
	var mux task.Mux
	stepped := task.NewWithResult[ledgerArgs, int]("stepped", task.WithSteps(), task.Retries(0))
	task.HandleWithResult(&mux, stepped, func(ctx context.Context, a ledgerArgs) (int, error) {
		if !upgraded.Load() {
			t.Error("the task has started in a cluster that cannot store its steps")
		}
		return a.Parent, step.Sleep(ctx, "sleep", time.Millisecond)
	})
	c, err := client.Dial(t.Context(), u.nodes.addrs(), client.Options{DialFor: patience})
	noError(t, err)
	var working sync.WaitGroup
	t.Cleanup(func() { working.Wait(); c.Close() })
	working.Go(func() {
		_ = mux.Run(t.Context(), c, client.ConsumerOptions{OnSettled: func(*client.Delivery, error) { postponements.Add(1) }})
	})
	job, err := stepped.Send(t.Context(), c.Producer(client.ProducerOptions{Create: true}), ledgerArgs{Parent: 7})
	noError(t, err)
	awaitDelivery := func() {
		before := postponements.Load()
		testwait.Until(t, "a delivery of the job", func() bool {
			leasemq(t, nil, "retry", "now", "--group", "tasks", "--everything", "--addr", u.nodes.addrs())
			return postponements.Load() > before
		})
	}
	awaitDelivery()
	u.restart("a", "", false)
	u.restart("b", "", false)
	for _, leader := range []string{"c", "a"} {
		u.leadWith(leader)
		awaitDelivery()
	}
	u.shutDown("c")
	upgraded.Store(true)
	u.start("c", "")
	ctx, cancel := context.WithTimeout(t.Context(), 2*patience)
	defer cancel()
	if n, err := job.Wait(ctx); n != 7 || err != nil {
		t.Errorf("the job has the result %d and the error %v", n, err)
	}
}

// checkThatStepsContinue takes a job through an old leader, a new leader with an old follower, and the new format.
func (u *upgrade) checkThatStepsContinue() {
	t := u.t
	var mux task.Mux
	stepped := task.NewWithResult[ledgerArgs, []int]("stepped", task.WithSteps(), task.Retries(0))
	task.HandleWithResult(&mux, stepped, func(ctx context.Context, _ ledgerArgs) ([]int, error) {
		first, _ := step.Wait[int](ctx, "old", 0)
		second, _ := step.Wait[int](ctx, "mixed", 0)
		step.Wait[int](ctx, "late", 200*time.Millisecond)
		third, err := step.Receive[int](ctx, "turn", "new")
		return []int{first, second, third}, err
	})
	c, err := client.Dial(t.Context(), u.nodes.addrs(), client.Options{DialFor: patience})
	noError(t, err)
	var working sync.WaitGroup
	t.Cleanup(func() { working.Wait(); c.Close() })
	working.Go(func() { _ = mux.Run(t.Context(), c, client.ConsumerOptions{}) })
	job, err := stepped.Send(t.Context(), c.Producer(client.ProducerOptions{Create: true}), ledgerArgs{})
	noError(t, err)
	advance := func(signal string, value int, next string, state client.StepState) {
		eventually(t, "a signal", func() error { return job.Signal(t.Context(), signal, value) })
		testwait.Until(t, "the step "+next, func() bool {
			list, _ := c.ListSteps(t.Context(), client.StepsOptions{Job: client.JobRef{ID: job.ID}, Name: next})
			return len(list.Steps) > 0 && list.Steps[0].State == state
		})
		if err := job.SignalWithKey(t.Context(), "new", "k", 0); !errors.Is(err, client.ErrUnsupported) {
			t.Errorf("in the %s cluster, a signal with a key gets %v", signal, err)
		}
	}
	advance("old", 1, "mixed", protocol.StepOpen)
	u.restart("a", "", false)
	u.restart("b", "", false)
	u.leadWith("a")
	advance("mixed", 2, "late", protocol.StepTimedOut)
	u.leadWith("c")
	u.restart("b", u.old, false) // it must be able to read the snapshot of the new release
	u.restart("b", "", false)
	u.restart("c", "", false)
	eventually(t, "a signal with a key", func() error { return job.SignalWithKey(t.Context(), "new", "k", 3) })
	ctx, cancel := context.WithTimeout(t.Context(), 2*patience)
	defer cancel()
	if got, err := job.Wait(ctx); fmt.Sprint(got) != "[1 2 3]" || err != nil {
		t.Errorf("the job has the result %v and the error %v", got, err)
	}
}

// checkThatRunsWait checks that an old leader accepts the receipts of a new one, which issues runs only after the upgrade.
func (u *upgrade) checkThatRunsWait(from release) {
	t, ctx := u.t, u.t.Context()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	u.restart("a", "", false)
	c, err := client.Dial(ctx, u.nodes.addrs(), client.Options{DialFor: patience})
	check(err)
	defer c.Close()
	s, err := c.Register(ctx, "batches", client.RegisterOptions{Create: true})
	check(err)
	ackAfterFailover := func(wantRuns bool) {
		u.leadWith("a")
		_, err := c.Producer(client.ProducerOptions{Create: true}).SendBatch(ctx, "batches", []*client.Message{{}, {}, {}})
		check(err)
		b, err := s.Pop(ctx, client.PopOptions{Topic: "batches", Max: 3, Await: patience})
		check(err)
		if got := protocol.HasStem(b.Deliveries[0].Receipt); got != wantRuns {
			t.Errorf("the leader issues the receipts of runs: %t", got)
		}
		u.leadWith("b")
		_, err = s.Ack(ctx, b.Deliveries...)
		check(err)
	}
	ackAfterFailover(false)
	u.restart("b", "", false)
	u.restart("c", "", false)
	u.finish(from)
	ackAfterFailover(true)
}

func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	for _, from := range upgradableReleases {
		t.Run("from "+from.commit, func(t *testing.T) { testRollingUpgrade(t, from) })
	}
}

func testRollingUpgrade(t *testing.T, from release) {
	old := buildRelease(t, from.commit)
	t.Run("under an old leader", func(t *testing.T) {
		u := startUpgrade(t, old)
		u.leadWith("a")
		u.restart("b", "", false)
		u.restart("c", "", true)
		u.restart("b", old, false) // a rollback
		u.restart("b", "", false)
		u.restart("a", "", false)
		u.finish(from)
	})
	if from.format < journal.FormatSteps {
		t.Run("a job with steps", func(t *testing.T) { startUpgrade(t, old).checkThatStepsWait() })
	} else if from.format < journal.FormatStepRecovery {
		t.Run("a suspended job", func(t *testing.T) { startUpgrade(t, old).checkThatStepsContinue() })
	} else if from.format < journal.FormatRuns {
		t.Run("a batch", func(t *testing.T) { startUpgrade(t, old).checkThatRunsWait(from) })
	}
	t.Run("with old followers", func(t *testing.T) {
		u := startUpgrade(t, old)
		u.restart("a", "", false)
		u.leadWith("a")
		eventually(t, "cluster list names the old nodes", func() error {
			if m := u.members(); from.format < codec.NewestFormat && fmt.Sprint(m[0].Problems, m[2].Problems) != "[] [older release]" {
				return fmt.Errorf("%+v", m)
			}
			return nil
		})
		u.restart("b", old, true)

		// An old follower stays away until the leader has deleted what it lacks.
		u.shutDown("c")
		segments := func(name string) []string {
			paths, _ := filepath.Glob(filepath.Join(u.nodes[name].dir, "log", "*.log"))
			return paths
		}
		has := segments("c")
		u.awaitSends(700)
		testwait.Until(t, "the deletion of old log", func() bool { return filepath.Base(segments("a")[0]) > filepath.Base(has[len(has)-1]) })
		u.start("c", old)
		u.awaitWhole()
		u.restart("b", "", false)
		u.restart("c", "", false)
		u.finish(from)
	})
}
