package heartbeat

// A session with a will is bound to a Conn like any other (closing.go), but the end of the connection alone does not
// start its close grace. It stays bound until the will has arrived too, or until it moves to another connection.

// WillState says whether the sessions of a Conn end by a will.
type WillState uint8

const (
	WillUnwanted  WillState = iota // they end with the connection
	WillMissing                    // they rely on a will, but the client has none
	WillDeposited                  // the client has a will
)

// ExecuteWill is like Closed, for a connection whose client has died according to its will. The sessions for which
// atOnce returns true get no close grace. atOnce must not bind or end sessions.
func (r *Registry) ExecuteWill(c *Conn, nowMs int64, limit int, atOnce func(*Live) bool) {
	r.startGraces(c, limit, func(l *Live) int64 {
		l.diedMs, l.willEndMs = nowMs, nowMs+l.CloseGraceMs()
		if atOnce(l) {
			l.willEndMs = max(nowMs, 1) // 0 would mean that no grace is running
		}
		return l.willEndMs
	})
}

// Died returns the lease clock at which the session's will was executed. ok is false if it was not, or if the session
// has given a sign of life since. The caller must hold the journal lock.
func (l *Live) Died() (atMs int64, ok bool) {
	return l.diedMs, l.willEndMs != 0 && l.willEndMs == l.graceEndMs.Load()
}

// CloseGraceMs returns the latest close grace that the session has stated, or 0.
func (l *Live) CloseGraceMs() int64 { return int64(l.graceMs.Load()) }

// AfterCrashMs returns how long the session would outlast the death of its process, at most. The caller must hold the
// journal lock.
func (l *Live) AfterCrashMs() int64 {
	switch c := l.conn.Load(); {
	case c == nil || c.Will == WillMissing:
		return l.timeoutMs
	case c.Will == WillDeposited:
		return 0
	}
	return min(l.CloseGraceMs(), l.timeoutMs)
}

// SetLeaving records whether the session's client is shutting down. The mark is not in the log. After a restart, the
// next heartbeat restores it, if the client still sends any.
func (l *Live) SetLeaving(isLeaving bool) { l.isLeaving.Store(isLeaving) }

// HasReturned reports whether the session has started, or has sent a heartbeat, since the broker began to serve.
func (l *Live) HasReturned() bool { return !l.recovered || l.beatMs.Load() != 0 }

// IsLeaving returns the value of the latest SetLeaving.
func (l *Live) IsLeaving() bool { return l.isLeaving.Load() }
