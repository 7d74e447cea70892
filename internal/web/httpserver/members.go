package httpserver

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/leasemq/protocol"
)

// memberDesc describes a metric with a series for each node of a cluster. Its label is not "node", because Kubernetes
// service discovery commonly sets that one.
func memberDesc(name, help string) *prometheus.Desc {
	return desc("leasemq_cluster_member_"+name, help+" Only the leader reports it.", "member")
}

var (
	memberReachable = memberDesc("reachable", "1 if the node answers the leader, and 0 otherwise.")
	memberVoter     = memberDesc("voter", "1 if the node counts towards the majority, and 0 while it is joining.")
	memberLagBytes  = memberDesc("lag_bytes", "Bytes of the leader's log that the node is not known to have stored.")
	memberLag       = memberDesc("lag_seconds", "Time between the oldest entry that the node lacks and the newest.")
	memberSkew      = memberDesc("clock_skew_seconds", "By how much the node's wall clock is ahead of the leader's.")
	memberDiskShort = memberDesc("disk_short", "1 if the node's disk has no room for new messages, and 0 otherwise.")
	memberDiverged  = memberDesc("diverged", "1 if the node's state differs from the leader's, and 0 otherwise.")
)

func collectMembers(ch chan<- prometheus.Metric, b Broker) {
	node, ok := b.(interface{ Members() []protocol.Member })
	if !ok {
		return
	}
	for _, m := range node.Members() {
		ch <- gauge(memberReachable, oneIf(m.Role != protocol.RoleUnreachable), m.Name)
		ch <- gauge(memberVoter, oneIf(m.Voter), m.Name)
		ch <- gauge(memberLagBytes, float64(m.LagBytes), m.Name)
		ch <- gauge(memberLag, float64(m.LagMs)/msPerSecond, m.Name)
		ch <- gauge(memberSkew, float64(m.SkewMs)/msPerSecond, m.Name)
		ch <- gauge(memberDiskShort, oneIf(m.DiskShort), m.Name)
		ch <- gauge(memberDiverged, oneIf(m.Diverged), m.Name)
	}
}
