package front

// Inspection describes a loop and one of its connections, for the tests of the whole engine.
type Inspection struct {
	Inbox, Still, Sessions, Strangers int  // lengths of the loop's lists
	Marking                           bool // the loop has not finished the newest round of CheckSuspects
	Unencoded                         int64

	Features               uint64
	Unanswered, OfSessions int   // request bytes
	Output                 int64 // bytes of pop answers that the kernel has not accepted
	Watched                bool
	InFlight               int64 // requests of the connection's user
}

// Inspect describes a loop and, unless p is nil, a connection. It must run on that loop.
func (fr *Front) Inspect(l *Loop, p Peer) Inspection {
	l.inboxMu.Lock()
	defer l.inboxMu.Unlock()
	x := Inspection{
		Inbox: len(l.inbox), Still: len(l.still), Sessions: len(l.sessionConns), Strangers: len(l.strangers),
		Marking: l.marked.Load() < fr.markerRound.Load(), Unencoded: fr.unencoded.Load(),
	}
	if p != nil {
		c := p.Context().(*conn)
		c.countTaken()
		x.Features, x.Unanswered, x.OfSessions = c.pops.Features, c.unanswered, c.ofSessions
		x.Output, x.Watched = c.output.granted.Load()+int64(c.output.handed), c.output.watched
		if c.usage != nil {
			x.InFlight = c.usage.inFlight.Load()
		}
	}
	return x
}
