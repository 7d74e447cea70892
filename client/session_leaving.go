package client

import (
	"context"
	"runtime"
)

// A consumer that shuts down may never unregister: its process can exit, or be killed, while handlers are running. Its
// heartbeats therefore say that the session is leaving, and the broker counts no loss against those jobs.

// announceLeaving tells the broker that the session is shutting down, in a heartbeat now and in all later ones. It
// calls over when that heartbeat has ended.
func (s *Session) announceLeaving(over func()) {
	s.isLeaving.Store(true)
	s.sendExtraHeartbeat(false, over)
}

// awaitWrite waits until the queued heartbeats are in the socket. A program may exit as soon as it sees its handler
// cancelled, so the announcement must leave the process first.
func (l *link) awaitWrite(ctx context.Context) {
	l.mu.Lock()
	c := l.conn
	l.mu.Unlock()
	if c == nil {
		return
	}
	written := make(chan struct{})
	go func() {
		defer close(written)
		c.writeQueued()
	}()
	select {
	case <-written:
	case <-ctx.Done():
	}
}

// awaitLeave waits until a running Close has told the broker that the sessions are leaving, or has given up. A consumer
// calls it before Run returns, because the process may then exit at once.
func (c *Client) awaitLeave() {
	c.mu.Lock()
	left := c.left
	c.mu.Unlock()
	if left != nil {
		<-left
	}
}

// maxFramesBelowPanic is how far isPanicking looks. A deferred call reaches Close within a few frames.
const maxFramesBelowPanic = 64

// isPanicking reports whether the caller runs in a deferred call of a panic. It looks for the runtime's function on the
// stack, because recover would stop the panic. TestOnlyACrashOfAProcessCountsALoss fails if Go renames that function.
func isPanicking() bool {
	callers := make([]uintptr, maxFramesBelowPanic)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	for {
		frame, more := frames.Next()
		if frame.Function == "runtime.gopanic" {
			return true
		}
		if !more {
			return false
		}
	}
}
