package broker

import (
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func (c *conn) register(group, consumer string) protocol.RegisterAnswer {
	c.r.t.Helper()
	var a protocol.RegisterAnswer
	req := protocol.RegisterRequest{Group: group, ConsumerID: consumer}
	copy(req.Nonce[:], fmt.Sprintf("%d", c.r.next))
	c.ok(protocol.OpRegister, protocol.FlagCreate, &req, &a)
	return a
}

// registration is a REGISTER of a consumer of group g.
func registration(consumer string, nonce byte, receipts ...[]byte) *protocol.RegisterRequest {
	return &protocol.RegisterRequest{Group: "g", ConsumerID: consumer, Nonce: [16]byte{nonce}, Receipts: receipts}
}

func (c *conn) registered(r *protocol.RegisterRequest) (a protocol.RegisterAnswer) {
	c.r.t.Helper()
	c.ok(protocol.OpRegister, protocol.FlagCreate, r, &a)
	return a
}

// beat sends a heartbeat that names a close grace.
func (c *conn) beat(session uint64, grace time.Duration) {
	c.r.t.Helper()
	c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: session, CloseGraceMs: uint32(grace.Milliseconds())}, nil)
}

// lives tells whether a session has not ended, without being a sign of life of it.
func (r *rig) lives(session uint64) bool {
	sec := r.e.enter()
	defer sec.Unlock()
	s, ok := sec.State.Sessions.Session(session)
	return ok && !s.Ended
}

// beatFor lets time go by in which a session heartbeats and the cleaner looks.
func (r *rig) beatFor(c *conn, session uint64, d time.Duration) {
	r.t.Helper()
	for ; d > 0; d -= 5 * time.Second {
		r.advance(5 * time.Second)
		if a := c.call(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: session}); a.Status != protocol.OK {
			r.t.Fatalf("heartbeat: %s", a.Status)
		}
	}
	r.clean()
	r.commit()
}

// keepAlive lets time pass while some sessions send heartbeats.
func (c *conn) keepAlive(d time.Duration, sessions ...uint64) {
	c.r.t.Helper()
	for ; d > 0; d -= time.Second {
		for _, s := range sessions {
			c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s}, nil)
		}
		c.r.advance(min(d, time.Second))
	}
}

// holder registers a session that takes a message of the topic jobs.
func (c *conn) holder(group string) uint64 {
	c.r.t.Helper()
	c.sendBodies("jobs", "job")
	s := c.register(group, "holder").Session
	pop := popRequest(s, "jobs", 1)
	pop.InvisibleMs = uint32(time.Hour.Milliseconds())
	if got := c.pop(pop); len(got.Rows) != 1 {
		c.r.t.Fatalf("%d messages", len(got.Rows))
	}
	return s
}

// worker is a consumer whose heartbeats tell how its work gets on.
type worker struct {
	*conn
	session uint64
	gotOn   time.Duration // by the test's clock
	held    uint32
}

func (w *worker) take(max int) protocol.PopAnswer {
	w.r.t.Helper()
	a := w.pop(popRequest(w.session, "jobs", max))
	if w.held == 0 {
		w.gotOn = w.r.clock.mono
	}
	w.held += uint32(len(a.Rows))
	return a
}

// beat sends a heartbeat.
func (w *worker) beat() {
	w.r.t.Helper()
	m := protocol.HeartbeatRequest{Session: w.session, Held: w.held}
	if w.held > 0 {
		m.ProgressMs = uint32((w.r.clock.mono - w.gotOn).Milliseconds())
	}
	w.ok(protocol.OpHeartbeat, 0, &m, nil)
}

func (r *rig) worker(group, name string) *worker {
	r.t.Helper()
	c := r.dial()
	c.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: protocol.Version, MaxVersion: protocol.NewestVersion, Features: protocol.Features}, nil)
	return &worker{conn: c, session: c.register(group, name).Session}
}

// live has time pass in which the workers send their heartbeats.
func (r *rig) live(d time.Duration, workers ...*worker) {
	r.t.Helper()
	for d > 0 {
		step := min(d, 3*time.Second)
		r.advance(step)
		for _, w := range workers {
			w.beat()
		}
		d -= step
	}
	r.advance(250 * time.Millisecond) // a tick, which sees the newest of them
}

// stalled are the sessions of a group that are, and how many LIST_STALLED tells.
func (c *conn) stalled(group string) (ids []uint64) {
	c.r.t.Helper()
	var a protocol.ListSessionsAnswer
	c.ok(protocol.OpListSessions, 0, &protocol.ListSessionsRequest{Group: group, Max: 100}, &a)
	for _, x := range a.Stalled {
		ids = append(ids, x.Session)
	}
	var all protocol.ListStalledAnswer
	c.ok(protocol.OpListStalled, 0, nil, &all)
	told := uint32(0)
	for _, g := range all.Groups {
		if g.Name == group {
			told = g.Sessions
		}
	}
	if int(told) != len(ids) {
		c.r.t.Errorf("%d sessions are stalled, LIST_STALLED says %d", len(ids), told)
	}
	return ids
}

// note tells the progress of a session's work on messages.
func (c *conn) note(session uint64, notes ...protocol.ProgressNote) {
	c.r.t.Helper()
	c.ok(protocol.OpProgress, 0, &protocol.ProgressRequest{Session: session, Notes: notes}, nil)
}

func (c *conn) declare(session uint64, tags ...string) {
	c.r.t.Helper()
	r := &protocol.DeclareTasksRequest{Session: session, Topic: "jobs"}
	for _, tag := range tags {
		r.Tasks = append(r.Tasks, protocol.DeclaredTask{Tag: tag})
	}
	c.ok(protocol.OpDeclareTasks, 0, r, nil)
}

// makeSuspects has every ready message of "jobs" lose two sessions of a group.
func (r *rig) makeSuspects(group string) {
	r.t.Helper()
	r.commit()
	for range 2 {
		c := r.dial()
		c.take(c.register(group, "doomed").Session, 100)
		r.loop.Close(c) // a worker that is still connected would keep its keys
	}
	r.dial().register(group, "doomed")
}

// queuesOf are the queues of a share, those that stay before those that are to move.
func queuesOf(a protocol.JoinTopicAnswer) (stay, move []uint16) {
	for _, q := range a.Own {
		if q.MoveMs == 0 {
			stay = append(stay, q.Queue)
		} else {
			move = append(move, q.Queue)
		}
	}
	return stay, move
}

// assigned makes the group g, which has its queues assigned, and a topic.
func (r *rig) assigned(queues int, rules protocol.GroupRules) *conn {
	r.t.Helper()
	c := r.dial()
	c.hello(protocol.Features)
	rules.Assigned = true
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: rules}, nil)
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: uint16(queues)}, nil)
	return c
}

func (c *conn) join(session uint64) (a protocol.JoinTopicAnswer) {
	c.r.t.Helper()
	c.ok(protocol.OpJoinTopic, 0, &protocol.JoinTopicRequest{Session: session, Topic: "jobs"}, &a)
	return a
}

func (c *conn) wantShare(what string, session uint64, stay, move []uint16) protocol.JoinTopicAnswer {
	c.r.t.Helper()
	a := c.join(session)
	if gotStay, gotMove := queuesOf(a); !slices.Equal(gotStay, stay) || !slices.Equal(gotMove, move) {
		c.r.t.Errorf("%s: the session has %v and gives up %v, want %v and %v", what, gotStay, gotMove, stay, move)
	}
	return a
}

// pulled decodes an answer to PULL, and its bodies.
func (c *conn) pulled(a answer) (p protocol.PullAnswer, bodies []string) {
	c.r.t.Helper()
	if a.Status != protocol.OK && a.Status != protocol.Empty {
		c.r.t.Fatalf("pull: %s", a.Status)
	}
	if err := p.Decode(a.body); err != nil {
		c.r.t.Fatal(err)
	}
	for i := range p.Rows {
		_, _, payload, err := codec.ReadRecord(p.Record(i))
		var m codec.View
		if err == nil {
			err = m.Parse(payload)
		}
		if err != nil {
			c.r.t.Fatal(err)
		}
		bodies = append(bodies, string(m.Body))
	}
	return p, bodies
}

func (c *conn) commitTo(session uint64, queues ...protocol.QueueOffset) []protocol.CommitResult {
	c.r.t.Helper()
	var a protocol.CommitOffsetAnswer
	c.ok(protocol.OpCommitOffset, 0, &protocol.CommitOffsetRequest{Session: session, Topic: "jobs", Queues: queues}, &a)
	return a.Results
}

func pullOf(session uint64, q protocol.OwnedQueue) *protocol.PullRequest {
	return &protocol.PullRequest{Session: session, Topic: "jobs", Queue: q.Queue, Claim: q.Claim, Offset: q.Offset, Max: 100}
}

// pullAll reads and commits queue 0 of the topic jobs for the assigned group g.
func (c *conn) pullAll(tags ...string) (bodies []string) {
	c.r.t.Helper()
	session := c.register("g", "reader").Session
	var share protocol.JoinTopicAnswer
	c.ok(protocol.OpJoinTopic, 0, &protocol.JoinTopicRequest{Session: session, Topic: "jobs", FilterTags: tags}, &share)
	for q, tries := share.Own[0], 0; tries < 1000; tries++ {
		p, got := c.pulled(c.call(protocol.OpPull, 0, pullOf(session, q)))
		if bodies, q.Offset = append(bodies, got...), p.Next; p.Next == p.End {
			c.commitTo(session, protocol.QueueOffset{Queue: q.Queue, Claim: q.Claim, Offset: q.Offset})
			break
		}
		c.r.await() // the index may have to be loaded
	}
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: session}, nil)
	return bodies
}

// manyShares makes assigned groups with one member each, which read the topic jobs.
func (r *rig) manyShares(groups, queues int) (c *conn, sessions []uint64) {
	c = r.assigned(queues, protocol.GroupRules{})
	for i := range groups {
		c.createGroup(fmt.Sprint(i), protocol.GroupRules{Assigned: true})
		sessions = append(sessions, c.register(fmt.Sprint(i), "member").Session)
		c.join(sessions[i])
	}
	return c, sessions
}
