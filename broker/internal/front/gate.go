package front

import (
	"runtime"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// The leader of a cluster may have been replaced without knowing it. Every answer therefore also waits until a majority
// has confirmed the leader in a round that began after the request arrived (see quorum.Quorum).

// mayLeave reports whether an answer's gate is stable and its round is confirmed.
func (fr *Front) mayLeave(a *gatedAnswer) bool {
	return a.gate <= fr.Journal.Stable() && (a.Round == 0 || a.Round <= fr.Options.Quorum.Confirmed())
}

// queue keeps an answer until it may leave. The OK of a HEARTBEAT has a queue of its own, so that it never waits for a
// disk.
func (l *Loop) queue(a gatedAnswer) {
	urgent := a.Code == protocol.OpHeartbeat && a.gate == 0
	if urgent {
		l.heartbeats.add(a)
	} else {
		l.gated.add(a)
	}
	a.conn.keep(len(a.frame))
	l.countPending()
	if q := l.front.Options.Quorum; q != nil {
		a.conn.hadGatedAction = a.conn.hadGatedAction || a.Action != nil
		q.Confirm(a.Round, urgent)
	} else {
		l.front.Log.WantSync(a.gate)
	}
}

func (l *Loop) countPending() { l.pending.Store(int64(l.gated.len() + l.heartbeats.len())) }

// gateOf returns the gate of a decided pop. A cluster sends no grant before its record is committed.
func (fr *Front) gateOf(w *leader.Pop) uint64 {
	if fr.Options.Quorum != nil {
		return fr.Log.Appended()
	}
	return w.Gate
}

// yieldToWriter lets the log's writer run before a lone request is answered, if the answer waits for a write but not for
// a flush. The answer can then usually leave in this pass, without waking the loop again. If the write stalls, the loop
// continues on another thread.
func (l *Loop) yieldToWriter(p Peer, ops []*leader.Request) {
	lone := len(ops) == 1 && l.lastPeer == p && l.gated.len() == 0
	l.lastPeer = p
	if lone && l.front.Options.Fsync == mmaplog.SyncInterval && ops[0].Pop == nil && ops[0].Gate > l.front.Log.Written() {
		runtime.Gosched()
	}
}
