package cluster

import (
	"context"
	"time"

	"github.com/leasemq/leasemq/internal/replica"
	"github.com/leasemq/leasemq/protocol"
)

// changeTime is how long a change may occupy a worker.
const changeTime = 30 * time.Second

// change serves CHANGE_CLUSTER.
func (n *Node) change(ctx context.Context, r protocol.ChangeClusterRequest) error {
	ctx, cancel := context.WithTimeout(ctx, changeTime)
	defer cancel()
	do := n.replica.Transfer
	if r.Change == protocol.RemoveMember {
		do = n.replica.Remove
	}
	err := do(ctx, r.Node)
	switch {
	case err == nil:
		return nil
	case replica.IsRefusal(err):
		return &protocol.RequestError{Status: protocol.Invalid, Message: err.Error()}
	}
	return &protocol.RequestError{Status: protocol.Internal, Message: err.Error()} // the outcome is unknown
}
