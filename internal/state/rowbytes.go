package state

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/protocol"
)

// The maximum number of bytes that each item of the state takes in a snapshot.
var (
	countersBytes = codec.RowBytes(&codec.StateRow{}) + codec.RowBytes(&codec.WallClock{}) + codec.RowBytes(&codec.Format{}) +
		codec.RowBytes(&codec.Backup{}) +
		codec.RowBytes(&codec.Site{Standbys: make([]codec.SiteStandby, sites.MaxStandbys), Told: make([]uint64, sites.MaxStandbys)})
	topicRowBytes = codec.RowBytes(&codec.TopicRow{Name: make([]byte, protocol.MaxWireNameBytes)}) +
		codec.RowBytes(&codec.TopicRulesRow{Rules: make([]codec.Rule, len(protocol.TopicRuleTable)+rulesOnlyOnDisk)})
	queueBytes      = codec.RowBytes(&codec.TopicRow{Queues: make([]codec.QueueRange, 1)}) - codec.RowBytes(&codec.TopicRow{})
	uniqueRuleBytes = codec.RowBytes(&codec.UniqueRule{Tag: make([]byte, protocol.MaxFieldBytes)})
	copyRowBytes    = codec.RowBytes(&codec.MemberCopyRow{})
)

// RowBytes returns an upper bound on the total size of the rows in a snapshot of the state. It takes constant time.
func (st *State) RowBytes() int64 {
	t := st.Topics
	return countersBytes + int64(t.slab.Len())*topicRowBytes + int64(t.queues.Len())*queueBytes + int64(t.copies.Len())*copyRowBytes +
		int64(t.numUniqueRules)*uniqueRuleBytes + st.otherSitesRowBytes() + st.TaskGroups.rowBytes() +
		int64(st.Schedules.Len())*scheduleRowBytes + st.Steps.RowBytes() + st.former.rowBytes() + st.Sources.rowBytes() + st.Shards().rowBytes() +
		st.Sessions.RowBytes() + st.Leases.RowBytes() + st.Stored.RowBytes() + st.Delayed.RowBytes() + st.Users.RowBytes() + st.Assigned.RowBytes()
}
