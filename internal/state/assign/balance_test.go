package assign

import (
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// rebalance carries out the proposals of Balance until there are none, and returns how many queues have moved.
func rebalance(t *testing.T, table *Table, n Name, queues int, claim *uint64) (moved int) {
	t.Helper()
	for range 3 {
		give, move := table.Balance(n, queues)
		if len(give)+len(move) == 0 {
			return moved
		}
		moved += len(move)
		rec := codec.Assign{Group: n.Group, Topic: n.Topic}
		for _, x := range give {
			*claim++
			rec.Queues = append(rec.Queues, codec.QueueOwner{Queue: x.Queue, Session: x.Session, Claim: *claim})
		}
		for _, q := range move {
			*claim++
			rec.Queues = append(rec.Queues, codec.QueueOwner{Queue: q, Claim: *claim})
		}
		table.Assign(&rec)
	}
	t.Fatal("Balance does not come to an end")
	return 0
}

// Members of two topics join and leave. After each rebalance, their queue counts differ by at most one, and no queue
// has moved unnecessarily.
func TestBalance(t *testing.T) {
	seed := testsize.Seed()
	rnd := rand.New(rand.NewPCG(seed, 1))
	table, claim, last := New(), uint64(0), uint64(0)
	table.OnViolation = func(what string) { t.Fatalf("seed %d: %s", seed, what) }
	topics := []Name{{1, 1}, {1, 2}}
	var members []uint64
	for range 2000 {
		if len(members) > 0 && rnd.IntN(20) < len(members) {
			i := rnd.IntN(len(members))
			table.EndSession(members[i])
			members = slices.Delete(members, i, i+1)
		} else {
			last++
			members = append(members, last)
			for _, n := range topics {
				table.Join(n, last)
			}
		}
		if len(members) == 0 {
			continue
		}
		for i, n := range topics {
			queues := []int{7, 12}[i]
			before := map[uint64]int{}
			for _, o := range table.Find(n).Owners {
				before[o.Session]++
			}
			needed := 0 // queues that members own in excess of their quotas
			each, more := queues/len(members), queues%len(members)
			for session, have := range before {
				if session == 0 {
					continue
				}
				if have > each && more > 0 {
					more--
					have--
				}
				needed += max(have-each, 0)
			}
			if moved := rebalance(t, table, n, queues, &claim); moved != needed {
				t.Fatalf("seed %d: %d queues have moved, %d had to; %d members of %v had %v", seed, moved, needed, len(members), n, before)
			}
			after := map[uint64]int{}
			for _, o := range table.Find(n).Owners {
				after[o.Session]++
			}
			least, most := queues, 0
			for _, m := range members {
				least, most = min(least, after[m]), max(most, after[m])
			}
			if after[0] > 0 || most > least+1 {
				t.Fatalf("seed %d: members have %v", seed, after)
			}
		}
		if err := table.Audit(func(uint64, uint32) bool { return true }); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

// Members without a queue add little cost, however many there are, even when queues move.
func TestBalanceOfManyMembers(t *testing.T) {
	const members, queues = 50_000, 16
	table, n, claim := New(), Name{1, 1}, uint64(0)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for session := range uint64(members) {
		table.Join(n, session+1)
		if session%4 == 3 {
			table.EndSession(session - 1)
		}
		if session%100 == 99 {
			table.EndSession(table.Find(n).Owner(0).Session)
		}
		rebalance(t, table, n, queues, &claim)
	}
	runtime.ReadMemStats(&after)
	if each := (after.TotalAlloc - before.TotalAlloc) / members; each > 2_000 {
		t.Errorf("a member that comes or goes takes %d bytes", each)
	}
}
