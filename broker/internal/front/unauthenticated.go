package front

import (
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/protocol"
)

// Connections without a log-in take room from those with one, so they are limited to a tenth of all connections. Beyond
// that the oldest is closed. A client that knows its password logs in within milliseconds.

// mostStrangers returns how many connections may be waiting to log in. Package netserver accepts half as many
// connections as there may be open files, and at most 10,000.
func mostStrangers() int { return int(min(max(node.FileLimit()/20, 16), 1000)) }

// isStranger counts a connection that has to log in, and closes the oldest such connections if there are too many.
func (l *Loop) isStranger(c *conn) {
	c.stranger.Store(true)
	l.strangers = append(l.strangers, c)
	l.strange++
	for most := max(l.front.MaxStrangers/max(len(l.front.loops()), 1), 1); l.strange > most; {
		oldest := l.strangers[0]
		l.strangers = l.strangers[1:]
		if oldest.stranger.Load() {
			l.knows(oldest)
			oldest.peer.Fail(protocol.TooManyConnections,
				"too many connections are waiting to log in, and this is the oldest")
		}
	}
	if len(l.strangers) > 2*l.strange+64 { // most have logged in, or are closed
		kept := l.strangers[:0:0]
		for _, x := range l.strangers {
			if x.stranger.Load() {
				kept = append(kept, x)
			}
		}
		l.strangers = kept
	}
}

// knows stops counting a connection that has logged in or was closed.
func (l *Loop) knows(c *conn) {
	if c.stranger.Load() {
		c.stranger.Store(false)
		l.strange--
	}
}
