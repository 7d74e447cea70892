package front

import (
	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/protocol"
)

// refuseAfterHandOver refuses a request that would leave the standby incomplete. After a move it also refuses
// heartbeats and waits, because sessions and jobs go on at the new site.
func refuseAfterHandOver(o *leader.Request, moved bool) {
	switch code := o.Code; {
	case code == protocol.OpChangeCluster && !moved: // another leader would accept changes again
		o.Refuse(protocol.Invalid, 0, "the leader has handed over to its standby: restart it to call the move off")
	case code == protocol.OpChangeCluster, code == protocol.OpBeginBackup:
	case code.Writes(), moved && code.UsesSessionCredit():
		o.Refused(node.ErrHandedOver)
	}
}

// dismiss closes the connection of a client that was refused after a move, so that the client looks its address up again.
// The status must not be DRAINING, which clients take as proof that no other worker can get their jobs.
func (l *Loop) dismiss(c *conn) {
	l.call(func() {
		if !c.closed {
			c.peer.Fail(protocol.Timeout, "the broker has moved to another site")
		}
	})
}
