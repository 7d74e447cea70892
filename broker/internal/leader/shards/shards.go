// Package shards stores the list of shards, if package keymove finds that this shard can give up the keys that move.
package shards

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/keymove"
	"github.com/leasemq/leasemq/broker/internal/leader/send"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// List changes the list of shards of a node.
type List struct {
	*node.Node
	sender    *send.Sender
	onChanged func()
}

// New returns the List of a node. onChanged is called after each change, without the journal lock.
func New(nd *node.Node, sender *send.Sender, onChanged func()) *List {
	return &List{nd, sender, onChanged}
}

// LogBytes returns the most that Set appends for a request.
func LogBytes(body []byte) int { return len(body) + node.SmallRecordBytes }

// Set serves SET_SHARDS. It is an action only if it changes the list.
func (sl *List) Set(o *request.Request, r *protocol.SetShardsRequest) {
	old, next := sl.State.Shards(), &state.Shards{Name: r.Name, Names: r.Names}
	if r.DryRun {
		o.Action = nil
	}
	switch name := sl.ShardName(); {
	case name != "" && name != r.Name:
		o.Refuse(protocol.Invalid, 0, fmt.Sprintf("the broker is shard %q, not %s", name, r.Name))
	case old != nil && slices.Equal(old.Names, r.Names):
		o.Action = nil
	case !r.Force && old.MayLoseKeys(next):
		client, isDryRun, need := o.Client, r.DryRun, node.NewState(o.Reserved)
		o.Lookup(&sl.CensusWorkers, func() (protocol.Body, error) {
			return nil, sl.storeShardsIfKeysCanMove(client, next, need, isDryRun)
		})
	case r.DryRun || o.Refused(sl.Tx.Admit(node.NewState(o.Reserved))):
	default:
		sl.storeShards(next)
	}
}

func (sl *List) storeShards(next *state.Shards) {
	sl.Tx.Append(next.Record(sl.Clock.Wall().UnixMilli()))
	sl.Later(sl.onChanged)
}

// storeShardsIfKeysCanMove takes the lock. Only one call may run at a time, because the sender has one watcher.
func (sl *List) storeShardsIfKeysCanMove(
	client request.Client, next *state.Shards, need journal.Need, isDryRun bool,
) error {
	var check *keymove.Check
	var old *state.Shards
	sl.Hold(func(*journal.Tx) {
		check, old = keymove.New(sl.Node, client, next), sl.State.Shards()
		sl.sender.Watch(check.NoteSend)
	})
	defer sl.Hold(func(*journal.Tx) { sl.sender.Watch(nil) })
	if err := check.Run(); err != nil {
		return err
	}
	_, err := sl.Write(need, func(*journal.Tx) error {
		if sl.State.Shards() != old {
			return request.Refusal(protocol.Invalid, 0, "another request has changed the list of shards during the check")
		}
		if err := check.SendRisk(); err != nil || isDryRun {
			return err
		}
		sl.storeShards(next)
		return nil
	})
	return err
}
