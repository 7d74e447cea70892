package heartbeat

// A session can be tied to a connection, so that it ends soon after its client dies. A heartbeat that specifies a close
// grace binds the session to the connection that carried it. If that connection closes, and the broker did not close
// it, the session's timer is set to the end of the grace. Any sign of life cancels that deadline. Otherwise the session
// expires like any silent one: by the lease clock, and with the same record.
//
// Bindings are not in the log. After a restart, the next heartbeat restores them.

// Conn holds the sessions that are bound to a connection: those whose latest heartbeat arrived on it with a close
// grace. The zero value has no sessions. Registry.bindMu guards the set.
type Conn struct {
	// Opened orders connections: a later one has a greater value. It must be set before the first Bind.
	Opened uint64
	// Will says whether the sessions end by a will instead. The journal lock guards it.
	Will     WillState
	sessions map[*Live]struct{}
}

// Bind records that the latest heartbeat of l arrived on c with a close grace of graceMs. A grace of 0 unbinds l. If l
// is bound to a newer connection than c, Bind does nothing, because the heartbeat is a late one from a connection that
// the client has left. Any goroutine may call Bind. It takes a lock only if the binding changes.
func (r *Registry) Bind(l *Live, c *Conn, graceMs uint32) {
	opened := c.Opened
	if graceMs == 0 {
		c = nil
	}
	switch bound := l.conn.Load(); {
	case bound != nil && (bound.Opened > opened || bound == c && l.graceMs.Load() == graceMs),
		bound == nil && c == nil && l.graceEndMs.Load() == 0:
		return
	}
	r.bindMu.Lock()
	defer r.bindMu.Unlock()
	if bound := l.conn.Load(); bound != nil && bound.Opened > opened {
		return
	}
	if _, alive := l.Seen(); !alive {
		return
	}
	r.unbindLocked(l)
	l.graceEndMs.Store(0) // the previous connection may have closed since this heartbeat's Refresh
	if c == nil {
		return
	}
	if c.sessions == nil {
		c.sessions = map[*Live]struct{}{}
	}
	c.sessions[l] = struct{}{}
	l.conn.Store(c)
	l.graceMs.Store(graceMs)
}

// unbindLocked removes l from its connection, if it has one. The caller must hold bindMu.
func (r *Registry) unbindLocked(l *Live) {
	if c := l.conn.Load(); c != nil {
		delete(c.sessions, l)
		l.conn.Store(nil)
	}
}

// Bound reports whether any session is bound to c.
func (r *Registry) Bound(c *Conn) bool {
	r.bindMu.Lock()
	defer r.bindMu.Unlock()
	return len(c.sessions) > 0
}

// unbind locks bindMu and removes l from its connection.
func (r *Registry) unbind(l *Live) {
	r.bindMu.Lock()
	defer r.bindMu.Unlock()
	r.unbindLocked(l)
}

// Forget unbinds the sessions of c without starting their close grace. Call it when the broker itself has closed c.
func (r *Registry) Forget(c *Conn) {
	r.bindMu.Lock()
	defer r.bindMu.Unlock()
	for l := range c.sessions {
		r.unbindLocked(l)
	}
}

// Closed records that c was closed at the lease clock nowMs. Each session that is bound to c will expire after its
// close grace, unless it gives a sign of life first. One call unbinds at most limit sessions, so repeat it while Bound
// is true. The caller must hold the journal lock.
func (r *Registry) Closed(c *Conn, nowMs int64, limit int) {
	r.startGraces(c, limit, func(l *Live) int64 { return nowMs + l.CloseGraceMs() })
}

// startGraces unbinds at most limit sessions of c, and lets each expire at the lease clock that endMs returns.
func (r *Registry) startGraces(c *Conn, limit int, endMs func(*Live) int64) {
	r.bindMu.Lock()
	defer r.bindMu.Unlock()
	for l := range c.sessions {
		if limit--; limit < 0 {
			return
		}
		l.graceEndMs.Store(endMs(l)) // before unbinding, because Bind reads both without bindMu
		r.unbindLocked(l)
		if seen, alive := l.Seen(); alive {
			r.schedule(l, l.deadlineMs(seen))
		}
	}
}

// deadlineMs returns the lease clock at which the session expires if its last sign of life was at seenMs. That is
// later than seenMs, so that a heartbeat which arrives before Expire always changes the last sign of life.
func (l *Live) deadlineMs(seenMs int64) int64 {
	at := seenMs + max(l.timeoutMs-l.silentSlowMs(), 1)
	if fromMs := l.timeoutFromMs.Load(); fromMs > seenMs {
		at = fromMs + l.timeoutMs
	}
	if ends := l.graceEndMs.Load(); ends != 0 {
		return min(at, ends)
	}
	return at
}
