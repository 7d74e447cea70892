package broker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// replicas simulates eight workers with three handlers each. A worker that holds a troubled job is shut down after one
// round, and is replaced three rounds later. All other jobs succeed within a round.
type replicas struct {
	*fleet
	shutDown   func(*mortal, protocol.PopAnswer)
	isTroubled func(body string) bool
	workers    [8]replica
	done       []string
	maxDown    int
	explained  int // pushes JOB_WAITED
}

type replica struct {
	*mortal  // nil while the worker is down
	held     protocol.PopAnswer
	backFrom time.Duration
}

const replicaRound = 10 * time.Second

func newReplicas(t *testing.T, shutDown string, rules protocol.GroupRules) *replicas {
	rules.HeartbeatMs, rules.SessionTimeoutMs = 30_000, 120_000
	return &replicas{fleet: newFleet(t, rules), shutDown: shutdowns[shutDown]}
}

// runFor returns early when isOver does.
func (r *replicas) runFor(d time.Duration, isOver func() bool) {
	for end := r.elapsed + d; r.elapsed < end && !isOver(); r.elapsed += replicaRound {
		numDown := 0
		for i := range r.workers {
			if r.runRound(&r.workers[i]); r.workers[i].mortal == nil {
				numDown++
			}
		}
		r.maxDown = max(r.maxDown, numDown)
		r.advance(replicaRound)
	}
}

func (r *replicas) runRound(w *replica) {
	if w.mortal == nil {
		if r.elapsed < w.backFrom {
			return
		}
		r.started++
		w.mortal = r.mortal(r.started)
	}
	w.beatWithWill()
	var troubled protocol.PopAnswer
	for i, body := range w.bodiesOf(w.held) {
		if r.isTroubled(body) {
			troubled.Rows = append(troubled.Rows, w.held.Rows[i])
		} else {
			w.ack(w.session, w.held.Rows[i].Receipt)
			r.done = append(r.done, body)
		}
	}
	for _, push := range w.pushes {
		if push.Opcode == protocol.OpJobWaited {
			r.explained++
		}
	}
	w.pushes = nil
	if len(troubled.Rows) > 0 {
		w.leave()
		r.shutDown(w.mortal, troubled)
		*w = replica{backFrom: r.elapsed + 3*replicaRound}
		return
	}
	w.held = w.pop(popRequest(w.session, "jobs", 3))
}

func TestAnOutageThatRestartsWorkersForTwelveHoursBuriesNoJob(t *testing.T) {
	for _, shutDown := range []string{"it is killed", "it releases them"} {
		t.Run(shutDown, func(t *testing.T) {
			r := newReplicas(t, shutDown, protocol.GroupRules{Ordered: true, MaxFailures: 1})
			var want []string
			for _, key := range []string{"a", "b", "c"} {
				for n := range 2 {
					want = append(want, fmt.Sprint(key, n))
					r.greeted().send("jobs", codec.Message{OrderKey: key, Body: fmt.Append(nil, key, n)})
				}
			}
			isAllDone := func() bool { return len(r.done) == len(want) }
			r.isTroubled = func(string) bool { return true }
			r.runFor(12*time.Hour, isAllDone)
			r.isTroubled = func(string) bool { return false }
			r.runFor(2*time.Hour+time.Minute, isAllDone)
			slices.SortStableFunc(r.done, func(a, b string) int { return int(a[0]) - int(b[0]) }) // by key
			if dead := r.dead(); len(dead) > 0 || !slices.Equal(r.done, want) {
				t.Errorf("%d jobs are dead, and these have run, by key: %v", len(dead), r.done)
			}
			if r.explained == 0 {
				t.Error("no worker was told why its job had waited")
			}
		})
	}
}

func TestAJobThatEvictsItsWorkersIsDeadWithinADayAndLeavesHalfOfThemUp(t *testing.T) {
	for _, shutDown := range []string{"it is killed", "it releases them"} {
		t.Run(shutDown, func(t *testing.T) {
			r := newReplicas(t, shutDown, protocol.GroupRules{MaxSessionLosses: 1})
			admin := r.greeted()
			admin.sendBodies("jobs", "bad", "healthy")
			r.isTroubled = func(body string) bool { return body == "bad" }
			r.runFor(24*time.Hour, func() bool { return len(admin.dead(protocol.ListDeadRequest{Group: "g"})) > 0 })
			r.again(func(what string) {
				if dead := r.dead(); len(dead) != 1 || len(r.done) != 1 || r.elapsed < 12*time.Hour || r.maxDown > len(r.workers)/2 {
					t.Errorf("%s: after %v with up to %d workers down, %v is done, and these jobs are dead: %+v",
						what, r.elapsed, r.maxDown, r.done, dead)
				}
			})
		})
	}
}
