package heartbeat

// The lease clock loses time while commits are slow, but the broker still answers heartbeats then. Such slow time
// therefore counts toward the timeout of a silent session, unless the session is excused for it. A close grace runs only
// on the lease clock.
//
// The timers of sessions run on the sum of the lease clock and the slow time.

// AddSlow adds ms of slow time: real time that the lease clock has not counted, and in which the broker could answer
// heartbeats. The caller must hold the journal lock.
func (r *Registry) AddSlow(ms int64) { r.slowMs.Add(ms) }

// SlowMs returns the total of AddSlow. Any goroutine may call it.
func (r *Registry) SlowMs() int64 { return r.slowMs.Load() }

// Excuse keeps the slow time up to slowMs, a result of Registry.SlowMs, from counting toward the session's timeout. Call
// it if the client may have been unable to send a heartbeat until then.
func (l *Live) Excuse(slowMs int64) {
	for {
		excused := l.excusedMs.Load()
		if slowMs <= excused || l.excusedMs.CompareAndSwap(excused, slowMs) {
			return
		}
	}
}

// SilentMs returns how much of its timeout the session has used at the lease clock nowMs, even after Expire. The caller
// must hold the journal lock.
func (l *Live) SilentMs(nowMs int64) int64 { return max(nowMs-l.LastSeen(), 0) + l.silentSlowMs() }

// silentSlowMs returns the slow time that counts toward the timeout. It does not grow while the session is a suspect,
// because the caller of Advance can only have excused the time before that. It needs the journal lock.
func (l *Live) silentSlowMs() int64 {
	untilMs := l.totalSlowMs()
	if l.suspect {
		untilMs = l.suspectedMs
	}
	return max(untilMs-l.excusedMs.Load(), 0)
}

func (l *Live) totalSlowMs() int64 {
	if l.slowMs == nil { // the zero Live belongs to no registry
		return 0
	}
	return l.slowMs.Load()
}

// schedule sets the timer of a session to the lease clock atMs.
func (r *Registry) schedule(l *Live, atMs int64) { r.wheel.Schedule(l.Slot, atMs+r.SlowMs()) }
