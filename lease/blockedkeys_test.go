package lease

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/protocol"
)

// The broker lists the keys and looks for their blocking jobs under separate holds of the lock.
func TestAKeyWhoseJobEndsDuringAListWaitsForItsNextJob(t *testing.T) {
	const group, hash = 1, 7
	table := New()
	table.OnViolation = func(what string) { t.Fatal(what) }
	table.StartEpoch(1, 0)
	table.Subscribe(&codec.Subscribe{Sub: 1, Group: group, Topic: 1, Starts: []uint64{0}})
	table.SetKeyRules(group, keytable.Rules{Ordered: true, PerKey: keytable.Unlimited}, 0)
	table.GrantByKey(&codec.GrantByKey{
		Grant: codec.Grant{
			Sub: 1, Number: 1, DeadlineMs: 30_000,
			Runs: []codec.GrantRun{{Kind: codec.RunNew, Count: 1}, {Kind: codec.RunParked, Count: 2, Offset: 1}},
		},
		Keys: []uint64{hash, hash, hash},
	}, 1, 0, 1)

	key, _ := table.Keys.BlockedKeyOf(group, hash)
	table.Settle(&codec.Settle{Sub: 1, Runs: []codec.SettleRun{{Count: 1, Token: 1<<32 | 1}}}, 0)
	table.EachBlockingJob(group, 1, 100, func(job BlockingJob) { t.Errorf("%+v blocks the key", job) })
	if key.Cause != protocol.BlockedByReady || key.Next.Offset != 1 {
		t.Errorf("the key is %+v, want it to wait for the ready job at offset 1", key)
	}
}
