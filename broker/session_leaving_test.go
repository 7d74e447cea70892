package broker

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func TestALeavingSessionCountsNoLoss(t *testing.T) {
	for name, c := range map[string]struct {
		ends   func(*mortal)
		within time.Duration
	}{
		"its will":        {(*mortal).die, fewTicks},
		"its close grace": {(*mortal).dieSlowly, willGrace + fewTicks},
		"its timeout":     {(*mortal).cut, 10*time.Second + fewTicks},
		"its successor":   {func(m *mortal) { m.cut(); m.r.greeted().register("g", fmt.Sprint(m.client)) }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			admin := r.greeted()
			admin.createGroup("g", protocol.GroupRules{MaxSessionLosses: 3})
			admin.sendBodies("jobs", "job")
			const workers = 3 // the job waits after the third
			for i := range uint64(workers) {
				m := r.mortal(i + 1)
				rows := m.pop(popRequest(m.session, "jobs", 1)).Rows
				if len(rows) != 1 || rows[0].SessionLosses != 0 {
					t.Fatalf("worker %d has got %+v", i, rows)
				}
				m.leave()
				c.ends(m)
				r.tickFor(c.within)
			}
			if stats := r.greeted().stats(); stats["sessions_ended_left"] != workers || stats["sessions_died"] != 0 {
				t.Errorf("%d sessions have left, and %d have died", stats["sessions_ended_left"], stats["sessions_died"])
			}
		})
	}
}

// fleet starts workers for the jobs of a group that allows three session losses by default.
type fleet struct {
	*rig
	started uint64
	elapsed time.Duration // in awaitJob
}

func newFleet(t *testing.T, rules protocol.GroupRules, jobs ...string) *fleet {
	t.Parallel()
	f := &fleet{rig: newRig(t, nil)}
	rules.MaxSessionLosses = cmp.Or(rules.MaxSessionLosses, 3)
	f.greeted().createGroup("g", rules)
	if len(jobs) > 0 {
		f.greeted().sendBodies("jobs", jobs...)
	}
	return f
}

// awaitJob starts a worker, which pops once per second until it gets jobs. It returns none after two minutes.
func (f *fleet) awaitJob() (m *mortal, p protocol.PopAnswer, waited time.Duration) {
	f.started++
	m = f.mortal(f.started)
	for ; waited < 2*time.Minute; waited += time.Second {
		if p = m.pop(popRequest(m.session, "jobs", 10)); len(p.Rows) > 0 {
			break
		}
		f.advance(time.Second)
		m.beatWithWill()
	}
	f.elapsed += waited
	return m, p, waited
}

func (f *fleet) dead() []protocol.DeadLetter {
	return f.greeted().dead(protocol.ListDeadRequest{Group: "g"})
}

func (m *mortal) save(p protocol.PopAnswer, checkpoint string) {
	m.ok(protocol.OpCheckpoint, 0, &protocol.CheckpointRequest{Session: m.session, Receipt: p.Rows[0].Receipt, Data: []byte(checkpoint)}, nil)
}

// shutdowns are the ways in which a worker that is shutting down can leave its jobs unfinished.
var shutdowns = map[string]func(*mortal, protocol.PopAnswer){
	"it is killed": func(m *mortal, _ protocol.PopAnswer) {
		m.die()
		m.r.tickFor(fewTicks)
	},
	"it releases them": func(m *mortal, p protocol.PopAnswer) {
		var releases []protocol.ChangeEntry
		for _, receipt := range receipts(&p) {
			releases = append(releases, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CausePostponed})
		}
		m.change(m.session, releases...)
		m.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: m.session}, nil)
	},
	"their leases expire": func(m *mortal, _ protocol.PopAnswer) {
		m.cut()
		m.r.advance(shortLeaseMs*time.Millisecond + time.Second)
	},
}

const shortLeaseMs = 2000

// writeInterruptions leaves a ready job with 19 attempts. Attempt 18 counts a session loss, and the checkpoint of
// attempt 19 clears it.
func (r *rig) writeInterruptions(name string) {
	c := r.greeted()
	c.createGroup(name, protocol.GroupRules{MaxSessionLosses: 3})
	c.sendBodies(name, "interrupted")
	r.commit()
	for attempt := 1; attempt <= 19; attempt++ {
		m := &mortal{conn: c, session: c.register(name, "w").Session}
		p := m.pop(popRequest(m.session, name, 1))
		if attempt == 19 {
			m.save(p, "progress")
		}
		m.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: m.session, Leaving: true}, nil)
		if attempt < 19 {
			m.change(m.session, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CausePostponed})
		}
		m.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: m.session}, nil)
		if attempt > 2 { // the job waits from its third interruption on
			c.wantChanged(c.open(protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Group: name}}).request(protocol.RetryNow), protocol.OK)
		}
	}
}

// writeExcusedLoss restarts the broker gracefully, and leaves a job whose worker has not returned.
func (r *rig) writeExcusedLoss(name string) {
	c := r.greeted()
	s := c.limited(name, protocol.GroupRules{InvisibleMs: shortLeaseMs, HeartbeatMs: 500})
	c.sendBodies(name, "excused")
	r.commit()
	c.pop(popRequest(s, name, 1))
	if err := r.e.Close(); err != nil {
		r.t.Fatal(err)
	}
	r.open()
	r.advance(2 * shortLeaseMs * time.Millisecond)
	r.commit()
}

// endWaits makes the retrying jobs of the group ready, as an operator can.
func (f *fleet) endWaits() {
	c := f.greeted()
	if open := c.open(protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Group: "g"}}); len(open.rows) > 0 {
		c.ok(protocol.OpChangeOpen, 0, open.request(protocol.RetryNow), nil)
		f.commit()
	}
}

func TestAJobThatStopsItsWorkersBecomesDeadAlone(t *testing.T) {
	for name, shutDown := range shutdowns {
		t.Run(name, func(t *testing.T) {
			f := newFleet(t, protocol.GroupRules{InvisibleMs: shortLeaseMs, MaxSessionLosses: 2}, "bad", "healthy")
			attempts, isHealthyDone := 0, false
			for m, p, _ := f.awaitJob(); len(p.Rows) > 0; m, p, _ = f.awaitJob() {
				if len(p.Rows) == 1 && m.bodyOf(&p, 0) == "healthy" {
					m.acksEach(m.session, receipts(&p))
					isHealthyDone = true
					continue
				}
				if attempts++; attempts > 30 {
					t.Fatal("the job does not become dead")
				}
				m.leave()
				shutDown(m, p)
				f.endWaits()
			}
			f.again(func(what string) {
				if dead := f.dead(); len(dead) != 1 || !isHealthyDone || attempts != 22 {
					t.Errorf("%s: after %d attempts, these jobs are dead: %+v", what, attempts, dead)
				}
			})
		})
	}
}

func TestTheAbandonedPopOfALeavingWorkerGetsNoJob(t *testing.T) {
	f := newFleet(t, protocol.GroupRules{}, "job")
	for attempt := range 3 {
		m, p, waited := f.awaitJob()
		if waited != 0 || p.Rows[0].Attempt != uint32(attempt+1) {
			t.Fatalf("after %d interruptions, the job has waited %v, and is %+v", attempt, waited, p.Rows[0])
		}
		waiting := popRequest(m.session, "jobs", 1)
		waiting.AwaitMs = 20_000
		abandoned := m.start(protocol.OpPop, 0, waiting)
		m.leave()
		shutdowns["it releases them"](m, p)
		if status := m.wait(abandoned).Status; status == protocol.OK {
			t.Fatal("the leaving worker has got its job again")
		}
	}
}

func TestTheWaitOfAnInterruptedJobEndsBeforeItsStartDeadline(t *testing.T) {
	f := newFleet(t, protocol.GroupRules{})
	f.greeted().send("jobs", codec.Message{Properties: []codec.Property{{Name: codec.PropertyStartWithin, Value: "30000"}}})
	for attempt := range 5 {
		m, p, _ := f.awaitJob()
		if len(p.Rows) != 1 {
			t.Fatalf("attempt %d has not started, and these jobs are dead: %+v", attempt, f.dead())
		}
		m.leave()
		shutdowns["it releases them"](m, p)
	}
	if f.elapsed < 20*time.Second {
		t.Errorf("the job has waited only %v", f.elapsed)
	}
}

func TestShutdownsNeverBuryAJobThatMakesProgress(t *testing.T) {
	f := newFleet(t, protocol.GroupRules{}, "job")
	for attempt := range 24 {
		m, p, _ := f.awaitJob()
		if len(p.Rows) != 1 || p.Rows[0].SessionLosses != 0 {
			t.Fatalf("attempt %d has got %+v", attempt, p.Rows)
		}
		m.save(p, fmt.Sprint(attempt))
		m.leave()
		shutdowns["it releases them"](m, p)
	}
}

func TestOnlyANewCheckpointClearsTheLossesOfAJob(t *testing.T) {
	for name, c := range map[string]struct {
		checkpoints []string
		isDead      bool
	}{
		"each attempt advances":              {checkpoints: []string{"1", "2", "3", "4", "5"}},
		"the first checkpoint comes late":    {checkpoints: []string{"", "", "1", "", "2"}},
		"each attempt reaches the same data": {checkpoints: []string{"1", "1", "1", "1", "1"}, isDead: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFleet(t, protocol.GroupRules{BackOff: protocol.BackOffFixed, BackOffMinMs: 1000}, "job")
			var waits []time.Duration
			for attempt, checkpoint := range c.checkpoints {
				m, p, waited := f.awaitJob()
				if len(p.Rows) != 1 {
					t.Fatalf("attempt %d has not started", attempt)
				}
				if waits = append(waits, waited); checkpoint != "" {
					m.save(p, "begun")
					m.save(p, checkpoint)
				}
				f.advance(2 * willGrace) // no wave of deaths
				shutdowns["it is killed"](m, p)
			}
			if c.checkpoints[0] != "" && slices.Max(waits) < 25*time.Second {
				t.Errorf("the job has waited only %v between its crashes", waits)
			}
			f.again(func(what string) {
				if dead := f.dead(); len(dead) == 1 != c.isDead {
					t.Errorf("%s: these jobs are dead: %+v", what, dead)
				}
			})
		})
	}
}

// The worker shares its machine with the broker, and the machine crashes in each attempt.
func TestANewCheckpointClearsTheLossesOfAJobAcrossRestarts(t *testing.T) {
	for name, c := range map[string]struct {
		checkpoints []string
		losses      uint8
	}{
		"each attempt advances":              {checkpoints: []string{"1", "2", "3"}, losses: 1},
		"each attempt reaches the same data": {checkpoints: []string{"1", "1", "1"}, losses: 3},
	} {
		for from, takesSnapshot := range map[string]bool{"the log": false, "a snapshot": true} {
			t.Run(name+", from "+from, func(t *testing.T) {
				f := newFleet(t, protocol.GroupRules{BackOff: protocol.BackOffFixed, BackOffMinMs: 1000}, "job")
				for _, checkpoint := range c.checkpoints {
					m, p, _ := f.awaitJob()
					m.save(p, checkpoint)
					if takesSnapshot {
						if _, err := f.e.Snapshot(); err != nil {
							t.Fatal(err)
						}
					}
					f.restart()
				}
				if _, p, _ := f.awaitJob(); len(p.Rows) != 1 || p.Rows[0].SessionLosses != c.losses {
					t.Errorf("the next worker has got %+v, want %d losses", p.Rows, c.losses)
				}
			})
		}
	}
}

func TestAWorkerThatStopsTogetherWithTheBrokerCountsNoLoss(t *testing.T) {
	for name, c := range map[string]struct {
		leaseMs          uint32
		crashes, returns bool
		isCluster        bool
		losses           uint8
	}{
		"the session ends first":                   {},
		"the lease expires first":                  {leaseMs: shortLeaseMs},
		"the broker crashes":                       {crashes: true, losses: 1},
		"the worker returns and dies":              {returns: true, losses: 1},
		"the leader of a cluster stops":            {isCluster: true, crashes: true},
		"the worker finds the new leader and dies": {isCluster: true, crashes: true, returns: true, losses: 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFleet(t, protocol.GroupRules{InvisibleMs: c.leaseMs}, "job")
			m, _, _ := f.awaitJob()
			f.o.Internal.Cluster = c.isCluster
			if c.crashes {
				f.restart()
			} else if err := f.e.Close(); err != nil {
				t.Fatal(err)
			} else {
				f.open()
			}
			if c.returns {
				f.greeted().beat(m.session, 0)
			}
			if _, p, _ := f.awaitJob(); len(p.Rows) != 1 || p.Rows[0].SessionLosses != c.losses {
				t.Errorf("the next worker has got %+v", p.Rows)
			}
		})
	}
}

func TestAWorkerThatIsLateAfterAGracefulRestartCanStillAckOrReclaim(t *testing.T) {
	isLate := func(t *testing.T, leaseMs uint32, by time.Duration) (*fleet, *mortal, []byte) {
		f := newFleet(t, protocol.GroupRules{InvisibleMs: leaseMs}, "job")
		m, p, _ := f.awaitJob()
		if err := f.e.Close(); err != nil {
			t.Fatal(err)
		}
		f.open()
		f.advance(by)
		return f, m, p.Rows[0].Receipt
	}
	t.Run("its lease has expired", func(t *testing.T) {
		f, m, receipt := isLate(t, 7000, 8*time.Second)
		f.greeted().acksEach(m.session, [][]byte{receipt})
	})
	t.Run("its session has ended", func(t *testing.T) {
		f, m, receipt := isLate(t, 0, 12*time.Second)
		r := registration("1", 2, receipt)
		r.Previous = m.session
		if got := f.greeted().registered(r).Reclaimed[0]; got.Status != protocol.OK {
			t.Errorf("the reclaim is answered with %v", got.Status)
		}
	})
}
