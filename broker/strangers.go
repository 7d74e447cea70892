package broker

import "github.com/leasemq/leasemq/protocol"

// Connections that have not logged in take room from those that have. So there is room for a tenth of all: when one
// more comes, the oldest of them goes. Who knows a password has logged in within milliseconds.

// mostStrangers is how many connections of this broker may be without a log-in, where one is needed. (netserver takes
// up to half as many connections as there may be open files, and 10,000 at most.)
func mostStrangers() int { return int(min(max(fileLimit()/20, 16), 1000)) }

// isStranger counts a connection that has to log in.
func (l *Loop) isStranger(c *connState) {
	c.stranger = true
	l.strangers = append(l.strangers, c)
	l.strange++
	for most := max(l.e.mostStrangers/max(len(*l.e.loopList.Load()), 1), 1); l.strange > most; {
		oldest := l.strangers[0]
		l.strangers = l.strangers[1:]
		if oldest.stranger {
			l.knows(oldest)
			oldest.peer.Fail(protocol.TooManyConnections, "others want to log in, and this connection has not")
		}
	}
	if len(l.strangers) > 2*l.strange+64 { // most have logged in, or are closed
		kept := l.strangers[:0:0]
		for _, x := range l.strangers {
			if x.stranger {
				kept = append(kept, x)
			}
		}
		l.strangers = kept
	}
}

// knows is for a connection that has logged in, or is closed.
func (l *Loop) knows(c *connState) {
	if c.stranger {
		c.stranger = false
		l.strange--
	}
}
