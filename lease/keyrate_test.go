package lease

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// A key that must be remembered for an hour does not keep the later keys in memory.
func TestAMillionIdleKeysAreForgotten(t *testing.T) {
	const (
		perGrant  = 100
		everyMs   = 100
		spacingMs = 3000 // of 20 per minute
		mostKeys  = perGrant * (spacingMs/everyMs + 3)
	)
	table := New()
	table.OnViolation = func(what string) { t.Fatal(what) }
	table.StartEpoch(1, 0)
	table.Subscribe(&codec.Subscribe{Sub: 1, Group: 1, Topic: 1, Starts: []uint64{0}})
	table.SetKeyRules(1, KeyRules{KeyLimit: KeyLimit{Running: NoLimit, Starts: 20, PeriodMs: 60_000}}, 0)
	table.ApplyKeyLimit(&codec.KeyLimit{
		Op: codec.OpUpdate, Group: 1, Running: NoLimit, PerSecond: 1, Key: []byte("slow"),
	}, 3_600_000, 0)
	slow, keys := codec.TagHash("slow"), make([]uint64, perGrant)
	var nowMs int64
	for n := range uint32(testsize.Choose(100_000, 1_000_000, 1_000_000) / perGrant) {
		offset := uint64(n) * perGrant
		for i := range keys {
			keys[i] = 1000 + offset + uint64(i)
		}
		if n == 0 {
			keys[0] = slow
		}
		nowMs += everyMs
		table.GrantByKey(&codec.GrantByKey{
			Grant: codec.Grant{
				Sub: 1, Number: n + 1, DeadlineMs: nowMs + 30_000,
				Runs: []codec.GrantRun{{Kind: codec.RunNew, Count: perGrant, Offset: offset}},
			},
			AtMs: nowMs, Keys: keys,
		}, 1, nowMs, 1)
		table.Settle(&codec.Settle{
			Sub: 1, Runs: []codec.SettleRun{{Count: perGrant, Offset: offset, Token: 1<<32 | uint64(n+1)}},
		}, nowMs)
	}
	if rows := table.keys.rows.End(); rows > mostKeys || cap(table.idleKeys) > 2*mostKeys {
		t.Errorf("the table has had %d keys at once, and room for %d idle ones; want at most %d", rows, cap(table.idleKeys), mostKeys)
	}
	if room := table.KeyRoom(table.byID[1], 0, slow, nowMs); room != 0 {
		t.Errorf("a key with one start per hour may start %d more after %d ms", room, nowMs)
	}
}
