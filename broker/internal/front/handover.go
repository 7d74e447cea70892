package front

import (
	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/protocol"
)

// refuseAfterHandOver refuses a request that would leave the standby incomplete. It also refuses heartbeats and waits,
// because sessions and jobs go on at the new site.
func (fr *Front) refuseAfterHandOver(o *leader.Request) {
	switch code := o.Code; {
	case code == protocol.OpChangeCluster, code == protocol.OpBeginBackup:
	case code.Writes(), code.UsesSessionCredit():
		why, graceMs := fr.HandOver.Load(), uint64(0)
		if code == protocol.OpHeartbeat && why.PromisesGrace {
			graceMs = uint64(sites.Grace.Milliseconds())
		}
		o.Refuse(protocol.Draining, graceMs, why.Text)
	}
}

// A client that was refused with DRAINING holds its sends until it has a new connection. The broker therefore closes
// that connection once it has moved, so that the client looks its address up again, and when it accepts changes again.

func (l *Loop) noteRefused(c *conn) {
	if !c.refused && l.front.HandedOver.Load() {
		l.call(c.dismiss) // after the answers
	}
	c.refused = true
}

// DismissRefused implements leader.Front.
func (fr *Front) DismissRefused() {
	for _, l := range fr.loops() {
		l.put(inboxItem{call: func() {
			for c := range l.conns {
				if c.refused || c.pops.HasWaits() {
					c.dismiss()
				}
			}
		}})
		l.wakeSoon()
	}
}

// dismiss does not use the status DRAINING, which clients take as proof that no other worker can get their jobs.
// A client may report the end of its connection in place of the refusal, so the text is the same.
func (c *conn) dismiss() {
	if c.closed {
		return
	}
	text := "the broker accepts changes again: connect again"
	if fr := c.loop.front; fr.HandedOver.Load() {
		text = fr.HandOver.Load().Text
	}
	c.peer.Fail(protocol.Timeout, text)
}
