package heartbeat

// A session may end with its connection. Its heartbeats name a close grace, and bind it to the connection that they
// come over. When that is closed, and not by the broker, the session's timer is set to the end of the grace; any sign
// of life takes that back. The end itself is judged like that of a silent session, by the lease clock, and has the
// same record.
//
// The binding is not in the log: a broker that was started again learns it from the next heartbeat.

// Conn is a connection as far as sessions end with it: those whose newest heartbeat came over it and named a close
// grace. The zero value is one without sessions. Its fields are guarded by Registry.binding.
type Conn struct {
	// Opened is greater for a connection that was opened later. It is set before the first Bind.
	Opened   uint64
	sessions map[*Live]struct{}
}

// Bind notes that the newest heartbeat of l came over c and named a close grace; 0: none, so that l ends with no
// connection. If l ends with a connection that was opened after c it changes nothing: the client has left c, whose last
// heartbeat was read late. Safe anywhere. It takes a lock only where that changes something.
func (r *Registry) Bind(l *Live, c *Conn, graceMs uint32) {
	opened := c.Opened
	if graceMs == 0 {
		c = nil
	}
	switch bound := l.conn.Load(); {
	case bound != nil && (bound.Opened > opened || bound == c && l.graceMs.Load() == graceMs),
		bound == nil && c == nil && l.endsMs.Load() == 0:
		return
	}
	r.binding.Lock()
	defer r.binding.Unlock()
	if bound := l.conn.Load(); bound != nil && bound.Opened > opened {
		return
	}
	if _, alive := l.Seen(); !alive {
		return
	}
	r.unbind(l)
	l.endsMs.Store(0) // should the connection before have been closed since the heartbeat was counted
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

// unbind has l end with no connection. The caller holds binding.
func (r *Registry) unbind(l *Live) {
	if c := l.conn.Load(); c != nil {
		delete(c.sessions, l)
		l.conn.Store(nil)
	}
}

// Bound tells whether sessions end with c.
func (r *Registry) Bound(c *Conn) bool {
	r.binding.Lock()
	defer r.binding.Unlock()
	return len(c.sessions) > 0
}

// release is unbind for who does not hold binding.
func (r *Registry) release(l *Live) {
	r.binding.Lock()
	defer r.binding.Unlock()
	r.unbind(l)
}

// Forget ends the bonds of a connection that does not count: the broker has closed it itself.
func (r *Registry) Forget(c *Conn) {
	r.binding.Lock()
	defer r.binding.Unlock()
	for l := range c.sessions {
		r.unbind(l)
	}
}

// Closed notes that c was closed at the lease clock nowMs: its sessions end with their close grace, unless they are
// heard of until then. It handles up to limit of them, and unbinds these.
func (r *Registry) Closed(c *Conn, nowMs int64, limit int) {
	r.binding.Lock()
	defer r.binding.Unlock()
	for l := range c.sessions {
		if limit--; limit < 0 {
			return
		}
		l.endsMs.Store(nowMs + int64(l.graceMs.Load())) // before unbind: see Bind
		r.unbind(l)
		if seen, alive := l.Seen(); alive {
			r.wheel.Schedule(l.Slot, l.endsAt(seen))
		}
	}
}

// endsAt is the lease clock at which a session ends that was heard of last at seenMs.
func (l *Live) endsAt(seenMs int64) int64 {
	at := seenMs + l.timeoutMs
	if ends := l.endsMs.Load(); ends != 0 {
		return min(at, ends)
	}
	return at
}
