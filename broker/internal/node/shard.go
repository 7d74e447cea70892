package node

import (
	"fmt"

	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// ShardName returns the name of the broker's shard, or "" if it is none. It needs no lock.
func (rd *Reader) ShardName() string {
	if s := rd.State.Shards(); s != nil {
		return s.Name
	}
	return rd.node.Options.Shard
}

// CheckShardName returns an error if the log belongs to another shard than the options name, or if a new shard would get a
// name that no list can hold. It takes the lock.
func (nd *Node) CheckShardName() (err error) {
	stored, wanted := nd.ShardName(), nd.Options.Shard
	if wanted == "" {
		return nil
	}
	if wanted != stored {
		return fmt.Errorf("the data in %s belongs to shard %q, but the setting shard is %q", nd.Options.Dir, stored, wanted)
	}
	nd.Hold(func(*journal.Tx) {
		if nd.State.Shards() == nil && nd.State.Topics.Count() == 0 {
			err = protocol.CheckName("shard", wanted)
		}
	})
	if err != nil {
		_, why := protocol.Refusal(err)
		return fmt.Errorf("no sender could name the shard %q: %s", wanted, why.Message)
	}
	return nil
}

// beginShard makes a new shard wait for its list. A shard that has topics was set up before there were lists, and keeps
// serving without one. The caller holds the lock, and leads.
func (nd *Node) beginShard(tx *journal.Tx) (err error) {
	s, name := nd.State.Shards(), nd.ShardName()
	if name == "" || s != nil && !s.AwaitsList() {
		return nil
	}
	if s == nil && nd.State.Topics.Count() == 0 {
		s = &state.Shards{Name: name}
		_, err = tx.Write(journal.Need{Bytes: SmallRecordBytes}, func(tx *journal.Tx) { tx.Append(s.Record(0)) })
	}
	consequence := "checks no keys, and sends the ticks of all its schedules"
	if s.AwaitsList() {
		consequence = "stores no messages"
	}
	nd.Later(func() {
		nd.Logger.Warn("the shard has no list of shards yet, so it "+consequence, "shard", name, "hint", "run leasemq shard set")
	})
	return err
}
