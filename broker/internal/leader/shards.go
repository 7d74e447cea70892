package leader

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/keymove"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

func setShardsLogBytes(body []byte) int { return len(body) + node.SmallRecordBytes }

// setShards serves SET_SHARDS. It is an action only if it changes the list.
func (ad *admin) setShards(o *request.Request, r *protocol.SetShardsRequest) {
	old, next := ad.State.Shards(), &state.Shards{Name: r.Name, Names: r.Names}
	if r.DryRun {
		o.Action = nil
	}
	switch name := ad.ShardName(); {
	case name != "" && name != r.Name:
		o.Refuse(protocol.Invalid, 0, fmt.Sprintf("the broker is shard %q, not %s", name, r.Name))
	case old != nil && slices.Equal(old.Names, r.Names):
		o.Action = nil
	case !r.Force && old.MayLoseKeys(next):
		client, isDryRun, need := o.Client, r.DryRun, node.NewState(o.Reserved)
		o.Lookup(&ad.CensusWorkers, func() (protocol.Body, error) {
			return nil, ad.storeShardsIfKeysCanMove(client, next, need, isDryRun)
		})
	case r.DryRun || o.Refused(ad.Tx.Admit(node.NewState(o.Reserved))):
	default:
		ad.storeShards(next)
	}
}

func (ad *admin) storeShards(next *state.Shards) {
	ad.Tx.Append(next.Record(ad.Clock.Wall().UnixMilli()))
	ad.Later(ad.schedules.Loop.Kick)
}

// storeShardsIfKeysCanMove takes the lock. Only one call may run at a time, because the sender has one watcher.
func (ad *admin) storeShardsIfKeysCanMove(client request.Client, next *state.Shards, need journal.Need, isDryRun bool) error {
	var check *keymove.Check
	var old *state.Shards
	ad.Hold(func(*journal.Tx) {
		check, old = keymove.New(ad.Node, client, next), ad.State.Shards()
		ad.sender.Watch(check.NoteSend)
	})
	defer ad.Hold(func(*journal.Tx) { ad.sender.Watch(nil) })
	if err := check.Run(); err != nil {
		return err
	}
	_, err := ad.Write(need, func(*journal.Tx) error {
		if ad.State.Shards() != old {
			return request.Refusal(protocol.Invalid, 0, "another request has changed the list of shards during the check")
		}
		if err := check.SendRisk(); err != nil || isDryRun {
			return err
		}
		ad.storeShards(next)
		return nil
	})
	return err
}
