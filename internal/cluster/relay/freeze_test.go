package relay

import (
	"errors"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// testClock stands still until the test moves it.
type testClock struct{ atomic.Int64 }

func (c *testClock) now() time.Duration { return time.Duration(c.Load()) }

// pass moves the clock, and waits until the relay has seen that.
func (c *testClock) pass(r *Relay, d time.Duration) {
	for now := c.Add(int64(d)); r.freezes.checked.Load() != now; {
		time.Sleep(time.Millisecond)
	}
}

func followerWithClock(t *testing.T) (*Relay, *server, *testClock) {
	clock, s := new(testClock), newServer()
	leader, follower := start(t, Options{Wait: patience}), start(t, Options{Wait: patience, now: clock.now})
	leader.SetLocal(s)
	follower.SetRemote(to(leader))
	return follower, s, clock
}

func TestAFrozenFollowerDropsItsConnections(t *testing.T) {
	follower, s, clock := followerWithClock(t)
	busy := connect(t, follower.opts.Plain)
	busyAtLeader := s.next(t)
	idle := connect(t, follower.opts.Plain)
	idleAtLeader := s.next(t)

	clock.pass(follower, frozenAfter)
	must(busy.Write([]byte("x")))
	must(io.ReadFull(busyAtLeader, make([]byte, 1)))

	clock.Add(int64(frozenAfter + 1))
	_, _ = busy.Write([]byte("purge")) // the follower may have closed the connection already
	queued := connect(t, follower.opts.Plain)
	for _, c := range []Conn{busyAtLeader, idleAtLeader, busy, idle, queued} {
		wantClosed(t, c)
	}
	if len(s.conns) > 0 {
		t.Error("a connection that waited to be accepted was relayed")
	}

	clock.pass(follower, 0)
	clock.pass(follower, refuseFor)
	must(connect(t, follower.opts.Plain).Write([]byte("x")))
	must(io.ReadFull(s.next(t), make([]byte, 1)))
}

func TestAFreezeEndsTheActionsThatAreUnderWay(t *testing.T) {
	clock := new(testClock)
	r := start(t, Options{Wait: patience, now: clock.now})
	awake, ok := r.Awake()
	near, far := net.Pipe()
	defer far.Close()
	go func() { _, _ = io.Copy(io.Discard, far) }()
	c := r.UntilFreeze(near)
	clock.pass(r, frozenAfter)
	if _, err := c.Write([]byte("x")); err != nil || !ok || awake.Err() != nil {
		t.Fatalf("a short pause counts as a freeze: %v", err)
	}

	clock.Add(int64(frozenAfter + 1))
	if _, err := c.Write([]byte("resume")); err == nil {
		t.Error("a request was written after the freeze")
	}
	clock.pass(r, 0)
	if _, ok := r.Awake(); ok || awake.Err() == nil {
		t.Errorf("after the freeze, new actions are accepted (%t) or old ones go on", ok)
	}
	clock.pass(r, refuseActionsFor)
	if awake, ok := r.Awake(); !ok || awake.Err() != nil {
		t.Error("actions are still refused")
	}
}

func TestAFrozenLeaderKeepsServing(t *testing.T) {
	clock, s := new(testClock), newServer()
	r := start(t, Options{Wait: patience, now: clock.now})
	r.SetLocal(s)
	clock.pass(r, 2*frozenAfter)
	connect(t, r.opts.Plain)
	if s.next(t); s.closed.Load() {
		t.Error("the server was closed")
	}
}

// An orderly close would leave the operating system to deliver the remaining bytes when the partition has ended.
func TestAFollowerThatLosesItsLeaderDiscardsUnsentBytes(t *testing.T) {
	follower, s := twoNodes(t)
	c := connect(t, follower.opts.Plain)
	far := s.next(t)
	must(c.Write([]byte("x")))
	must(io.ReadFull(far, make([]byte, 1)))
	follower.SetNone()
	if _, err := io.ReadAll(far); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the leader's side ended with %v, want a reset", err)
	}
}
