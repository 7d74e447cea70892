package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// The last release is the only one that must work together with this one.
const (
	lastVersion = "0.12.0"
	lastCommit  = "26970368"
)

// buildLastRelease returns the path of its binary.
func buildLastRelease(t *testing.T) string {
	testsize.NeedLong(t, "it compiles another release")
	if exec.Command("git", "cat-file", "-e", lastCommit+"^{commit}").Run() != nil {
		t.Skipf("this clone does not have commit %s", lastCommit)
	}
	dir := t.TempDir()
	script := `git -C ../.. archive "$1" | tar -x -C "$2" && GOWORK=off go -C "$2" build -trimpath -buildvcs=false -o leasemq ./cmd/leasemq`
	if out, err := exec.Command("sh", "-c", script, "sh", lastCommit, dir).CombinedOutput(); err != nil {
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
func (u *upgrade) finish() {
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
}

func (u *upgrade) members() (members []memberLine) {
	out := succeeds(u.t, "", "cluster", "list", "--addr", u.nodes.addrs(), "-o", "json").stdout
	if err := json.Unmarshal([]byte(out), &members); err != nil {
		u.t.Fatal(err)
	}
	return members
}

// checkThatStepsContinue takes a job through an old leader, a new leader with an old follower, and the upgraded cluster.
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
	working.Go(func() { _ = mux.Work(t.Context(), c) })
	job, err := stepped.Send(t.Context(), c.Producer(client.ProducerOptions{Create: true}), ledgerArgs{})
	noError(t, err)
	advance := func(signal string, value int, next string, state client.StepState) {
		eventually(t, "a signal", func() error { return job.Signal(t.Context(), signal, value) })
		testwait.Until(t, "the step "+next, func() bool {
			list, _ := c.ListSteps(t.Context(), client.StepsOptions{Job: client.JobRef{ID: job.ID}, Name: next})
			return len(list.Steps) > 0 && list.Steps[0].State == state
		})
	}
	advance("old", 1, "mixed", client.StepOpen)
	u.restart("a", "", false)
	u.restart("b", "", false)
	u.leadWith("a")
	advance("mixed", 2, "late", client.StepTimedOut)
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

// checkThatReceiptsCarryOver checks that a leader of either release accepts the receipts that the other has issued for a run.
func (u *upgrade) checkThatReceiptsCarryOver() {
	t, ctx := u.t, u.t.Context()
	u.restart("a", "", false)
	c, err := client.Dial(ctx, u.nodes.addrs(), client.Options{DialFor: patience})
	noError(t, err)
	defer c.Close()
	s, err := c.Register(ctx, "batches", client.RegisterOptions{Create: true})
	noError(t, err)
	for issuer, successor := range map[string]string{"a": "b", "b": "a"} {
		u.leadWith(issuer)
		_, err := c.Producer(client.ProducerOptions{Create: true}).SendBatch(ctx, "batches", []*client.Message{{}, {}, {}})
		noError(t, err)
		b, err := s.Pop(ctx, client.PopOptions{Topic: "batches", Max: 3, Await: patience})
		noError(t, err)
		if len(b.Deliveries) == 0 || !protocol.HasStem(b.Deliveries[0].Receipt) {
			t.Fatalf("%s has not delivered the batch as a run", issuer)
		}
		u.leadWith(successor)
		_, err = s.Ack(ctx, b.Deliveries...)
		noError(t, err)
	}
}

// checkThatOldCommandsWork sends a job and finishes it with the commands of the old release.
func (u *upgrade) checkThatOldCommandsWork() {
	u.t.Helper()
	addr := u.nodes.addrs()
	runRelease(u.t, u.old, addr, "send --topic commands hello")
	wantAll(u.t, runRelease(u.t, u.old, addr, "pop --topic commands --group commands --until-empty"), "hello")
	wantAll(u.t, runRelease(u.t, u.old, addr, "cluster list"), version())
}

// runRelease runs a command of another release against the broker at addr, and returns its standard output.
func runRelease(t *testing.T, program, addr, line string) string {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(within(t), program, strings.Fields(line)...)
	cmd.Env, cmd.Stderr = append(os.Environ(), addrEnv+"="+addr), &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s%s", program, line, err, out, &stderr)
	}
	return string(out)
}

// The load and the commands of this release also run against the old leaders.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	old := buildLastRelease(t)
	t.Run("under an old leader", func(t *testing.T) {
		u := startUpgrade(t, old)
		u.leadWith("a")
		u.restart("b", "", false)
		u.restart("c", "", true)
		u.restart("b", old, false) // a rollback
		u.restart("b", "", false)
		u.restart("a", "", false)
		u.finish()
		u.checkThatOldCommandsWork()
	})
	t.Run("a suspended job", func(t *testing.T) { startUpgrade(t, old).checkThatStepsContinue() })
	t.Run("a batch", func(t *testing.T) { startUpgrade(t, old).checkThatReceiptsCarryOver() })
	t.Run("with old followers", func(t *testing.T) {
		u := startUpgrade(t, old)
		u.restart("a", "", false)
		u.leadWith("a")
		u.checkThatOldCommandsWork()
		eventually(t, "cluster list names the old nodes", func() error {
			if m := u.members(); m[0].Version != version() || m[2].Version != lastVersion {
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
		u.finish()
	})
}
