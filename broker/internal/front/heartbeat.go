package front

import (
	"time"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/system/netconn"
	"github.com/leasemq/leasemq/protocol"
)

// SuspectsChecked implements leader.Front.
func (fr *Front) SuspectsChecked() bool {
	for _, l := range fr.loops() {
		if l.marked.Load() < fr.markerRound.Load() {
			l.wakeSoon()
			return false
		}
	}
	return true
}

// CheckSuspects implements leader.Front.
func (fr *Front) CheckSuspects(lists [2][]*heartbeat.Live) {
	fr.suspected.Store(&lists)
	fr.markerRound.Add(1)
	for _, l := range fr.loops() {
		l.wakeSoon()
	}
}

// markSlice is how many sessions a loop checks in a marker round before it serves its connections again.
const markSlice = 4096

// mark does the next slice of this loop's part in a marker round, which CheckSuspects begins. A session is refreshed if
// one of its connections has unread input, because that input may be a heartbeat.
func (l *Loop) mark(round uint64) {
	lists := l.front.suspected.Load()
	nowMs := l.front.NowMs()
	all := len(lists[0]) + len(lists[1])
	for end := min(l.marking+markSlice, all); l.marking < end; l.marking++ {
		if i := l.marking; i < len(lists[0]) {
			l.markSession(lists[0][i], round, nowMs)
		} else {
			l.markSession(lists[1][i-len(lists[0])], round, nowMs)
		}
	}
	if l.marking < all {
		l.wake()
		return
	}
	l.marking = 0
	l.marked.Store(round)
}

func (l *Loop) markSession(live *heartbeat.Live, round uint64, nowMs int64) {
	for c := l.sessionConns[live.ID]; c != nil; c = c.sessions[live.ID].older {
		if c.asked != round { // once per round, because it takes a system call and sessions share connections
			c.asked, c.backlogged = round, c.peer.Backlogged()
		}
		if c.backlogged {
			live.Refresh(nowMs)
			return
		}
		live.Excuse(l.busyUntilSlowMs(c))
	}
}

// busyUntilSlowMs returns the slow time (heartbeat/slow.go) until which a heartbeat may have waited behind another request
// of a connection: in the network, or in a client that lacks credit or awaits each answer.
func (l *Loop) busyUntilSlowMs(c *conn) int64 {
	if c.numOwed > 0 || netconn.IsReceiving(c.peer) {
		return l.front.State.Sessions.SlowMs()
	}
	return c.answeredSlowMs
}

// heartbeat answers the HEARTBEAT of a live session without the journal lock or a gate. It returns false for any other
// HEARTBEAT, which the leader then decides under the lock.
func (l *Loop) heartbeat(c *conn, call *request.Call, b []byte) bool {
	var r protocol.HeartbeatRequest
	if r.Decode(b) != nil || r.ValidateWith(c.pops.Features) != nil || l.front.HasFailed.Load() || l.front.HandedOver.Load() {
		return false
	}
	mono := l.front.Clock.Mono()
	nowMs := l.front.Lease.Fine(mono)
	live, ok := l.front.State.Sessions.Live(r.Session)
	if !ok || !live.Refresh(nowMs) {
		return false
	}
	if !l.front.Lease.Stopped(mono) { // a clock that stands still would find every heartbeat early
		if l.front.State.Sessions.Beat(live, nowMs) {
			l.warnOfFastHeartbeats(c, live)
		}
		live.Tell(r.Held, r.ProgressMs)
	}
	l.trackSession(c, r.Session)
	live.SetLeaving(r.Leaving)
	if r.CloseGraceMs != 0 && l.front.Options.Cluster {
		r.CloseGraceMs = max(r.CloseGraceMs, protocol.ClusterCloseGraceMs)
	}
	bound := &c.beats
	if r.Will {
		bound = &c.will.sessions
	}
	l.front.State.Sessions.Bind(live, bound, r.CloseGraceMs)
	a := protocol.HeartbeatAnswer{
		GroupVersion: live.GroupVersion(), LeasesLost: live.LeasesLost(),
		Draining: l.front.Stopping(), Timestamp: r.Timestamp,
	}
	if c.pops.Features&protocol.FeatureStalledHandlers != 0 {
		a.StalledMs = live.StalledMs()
	}
	if c.pops.Features&protocol.FeatureLeaseClock != 0 {
		a.LeaseClockMs = uint64(nowMs)
	}
	a.HasStandby = c.pops.Features&protocol.FeatureStandbys != 0 && l.front.HasStandby(mono)
	out := c.peer.Out()
	at := len(out)
	out = protocol.BeginFrame(out, protocol.Header{Opcode: call.Code, Flags: protocol.FlagAnswer, RequestID: call.ID})
	out = a.Append(out) // not through an interface, which would allocate
	protocol.EndFrame(out, at)
	l.deliver(c, out, at, gatedAnswer{Call: *call})
	l.front.Stats.Heartbeats.Add(1)
	return true
}

// warnOfFastHeartbeats logs that a client ignores the heartbeat interval of its session.
func (l *Loop) warnOfFastHeartbeats(c *conn, live *heartbeat.Live) {
	consumer, everyMs := "", uint32(0)
	func() {
		l.front.Lock()
		defer l.front.Unlock()
		if s, ok := l.front.State.Sessions.Session(live.ID); ok {
			consumer, _ = l.front.State.Sessions.Names(s.Slot)
			everyMs = s.HeartbeatMs
		}
	}()
	l.front.Logger.Warn("a consumer sends heartbeats much more often than its interval, "+
		"which wastes CPU time in the broker",
		"group", live.GroupName(), "consumer", consumer, "session", live.ID,
		"told", time.Duration(everyMs)*time.Millisecond, "addr", c.peer.Addr())
}
