package send

import (
	"fmt"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/protocol"
)

// Only a SEND is checked against the list of shards. Children, ticks and copies of dead letters do not pass through one, and
// stay on the shard that has made them.

// errNoList is not INVALID, because the same send succeeds once the operator has acted.
var errNoList = request.Refusal(protocol.Unsupported, 0, "the shard is new, and stores no messages until 'leasemq shard set' gives it the list of shards")

// findStrays marks the messages whose keys belong to another shard. It needs no lock.
func (batch *Batch) findStrays(shards *state.Shards) {
	batch.shards, batch.hasStrays = shards, false
	if shards.AwaitsList() {
		return
	}
	var v codec.View
	for i := range batch.Messages {
		m := &batch.Messages[i]
		if m.isStray = false; m.status != protocol.OK || v.Parse(m.Payload) != nil {
			continue
		}
		if key := protocol.RoutingKey(v.OrderKey, v.Key, v.UniqueKey); len(key) > 0 {
			m.shard = uint8(protocol.ShardOfKey(shards.Names, key))
			m.isStray = shards.Names[m.shard] != shards.Name && !v.FitsAnyShard(key)
			batch.hasStrays = batch.hasStrays || m.isStray
		}
	}
}

// refuseStray sets the result of a message that belongs to another shard. A client without the feature would blame the
// message's delay for INVALID, but shows the text that comes with UNSUPPORTED.
func (batch *Batch) refuseStray(o *request.Request, m *Message, res *protocol.SendResult) {
	if o.Features&protocol.FeatureShardList != 0 {
		*res = protocol.SendResult{Status: protocol.Invalid, Queue: uint16(m.shard), Offset: uint64(protocol.SendWrongShard)}
		return
	}
	*res = protocol.SendResult{Status: protocol.Unsupported}
	var v codec.View
	if o.Why.Message == "" && v.Parse(m.Payload) == nil {
		o.Why.Message = fmt.Sprintf("wrong shard: the key %.40q belongs to shard %s, not to %s",
			protocol.RoutingKey(v.OrderKey, v.Key, v.UniqueKey), batch.shards.Names[m.shard], batch.shards.Name)
	}
}
