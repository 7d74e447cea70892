package leader

import (
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/protocol"
)

// changeCluster serves CHANGE_CLUSTER on a worker, because it waits for the Raft loop, which takes the journal lock.
func (ld *Leader) changeCluster(o *request.Request, r *protocol.ChangeClusterRequest) {
	change, asked := ld.Options.ChangeCluster, *r
	if change == nil {
		o.Refuse(protocol.Unsupported, 0, "this is a single broker, not a node of a cluster")
		return
	}
	o.Client.Defer(o, request.Job{
		Workers: &ld.ClusterWorkers, LogAtOnce: true,
		Answer: func() (protocol.Body, error) { return nil, change(ld.Ctx, asked) },
	})
}
