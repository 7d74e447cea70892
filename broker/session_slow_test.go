package broker

import (
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// slowRig is an engine with its own ticker, beside a sender that keeps its log busy.
type slowRig struct {
	*rig
	writeTime, paused atomic.Int64 // time.Duration
	worker            *conn
	session           uint64
	messages          [][]byte
}

const (
	slowSessionTimeout = 30 * time.Second
	slowWriteTime      = 5 * time.Second
)

type slowWritesFS struct {
	mmaplog.FS
	writeTime *atomic.Int64
}

func (f slowWritesFS) OpenFile(name string, flag int, perm os.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return slowWritesFile{file, f.writeTime}, nil
}

type slowWritesFile struct {
	mmaplog.File
	writeTime *atomic.Int64
}

func (f slowWritesFile) WriteAt(b []byte, off int64) (int, error) {
	for began := time.Now(); time.Since(began) < time.Duration(f.writeTime.Load()); {
		time.Sleep(100 * time.Millisecond)
	}
	return f.File.WriteAt(b, off)
}

// pausedClock jumps ahead by the time for which the process was paused.
type pausedClock struct {
	journal.Clock
	paused *atomic.Int64
}

func (c pausedClock) Mono() time.Duration { return c.Clock.Mono() + time.Duration(c.paused.Load()) }

// withSlowCommits runs a test with a registered worker, from the moment at which the commits become slow.
func withSlowCommits(t *testing.T, test func(*testing.T, *slowRig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &slowRig{messages: payloads(t, "x")}
		r.rig = newRig(t, func(o *Options) {
			o.Internal.FS, o.Clock = slowWritesFS{o.Internal.FS, &r.writeTime}, pausedClock{journal.SystemClock(), &r.paused}
			o.Internal.Manual, o.Internal.Verify = false, false
		})
		r.worker = r.dial()
		r.worker.sendBodies("jobs", "x")
		r.worker.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "idle", Queues: 1}, nil)
		rules := protocol.GroupRules{SessionTimeoutMs: uint32(slowSessionTimeout.Milliseconds())}
		r.worker.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: rules}, nil)
		r.session = r.worker.register("g", "a").Session
		r.writeTime.Store(int64(slowWriteTime))
		defer r.writeTime.Store(0)
		test(t, r)
	})
}

func (r *slowRig) send(c *conn) uint64 {
	return c.start(protocol.OpSend, 0, &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: r.messages})
}

// outlives lets up to d pass, and reports whether the session is still live then. act, unless it is nil, is what the worker
// does ten times a second.
func (r *slowRig) outlives(d time.Duration, act func()) bool {
	sender := r.dial()
	for began := time.Now(); time.Since(began) < d; time.Sleep(100 * time.Millisecond) {
		r.send(sender)
		r.loop.Wake()
		if _, live := r.e.node.State.Sessions.Live(r.session); !live {
			return false
		}
		if act != nil {
			act()
		}
	}
	return true
}

func TestASilentSessionExpiresInRealTimeWhileCommitsAreSlow(t *testing.T) {
	withSlowCommits(t, func(t *testing.T, r *slowRig) {
		r.outlives(time.Minute, func() { r.worker.start(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: r.session}) })
		pop := popRequest(r.session, "idle", 1)
		pop.AwaitMs = 20_000
		r.worker.start(protocol.OpPop, 0, pop) // a waiting pop holds up no heartbeat
		if !r.outlives(slowSessionTimeout-time.Second, nil) {
			t.Fatal("the session has ended before its timeout")
		}
		if r.outlives(3*time.Second, nil) {
			t.Error("the session has outlived its timeout")
		}
	})
}

func TestSlowCommitsEndNoSessionWhoseHeartbeatMayBeHeldUp(t *testing.T) {
	for name, holdUp := range map[string]func(*slowRig) (act func()){
		"behind unanswered sends": func(r *slowRig) func() {
			id := r.send(r.worker)
			return func() {
				if _, answered := r.worker.peekAnswer(id); answered {
					id = r.send(r.worker)
				}
			}
		},
		"between the answer to a send and the next one": func(r *slowRig) func() {
			r.send(r.worker)
			r.outlives(slowSessionTimeout/2, nil)
			calls := 0
			return func() {
				if calls++; calls%200 == 1 {
					r.send(r.worker)
				}
			}
		},
		"behind sends that wait for room": func(r *slowRig) func() { r.worker.backlog = true; return nil },
		"behind a send in the network":    func(r *slowRig) func() { r.worker.partial = true; return nil },
		"on a new connection":             func(r *slowRig) func() { r.loop.Close(r.worker); return nil },
		"by a stalled disk":               func(r *slowRig) func() { r.writeTime.Store(int64(time.Hour)); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			withSlowCommits(t, func(t *testing.T, r *slowRig) {
				if !r.outlives(3*slowSessionTimeout, holdUp(r)) {
					t.Error("the session has ended")
				}
			})
		})
	}
}

func TestPausesOfTheBrokerEndNoSession(t *testing.T) {
	withSlowCommits(t, func(t *testing.T, r *slowRig) {
		r.writeTime.Store(int64(time.Second))
		for range 10 {
			r.paused.Add(int64(5 * time.Second))
			if !r.outlives(2*time.Second, nil) {
				t.Fatal("the session has ended")
			}
		}
	})
}
