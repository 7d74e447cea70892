package assign

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// Members holds exactly the sessions that were added and not removed, sorted by id. Later changes do not affect a
// frozen copy.
func TestMembers(t *testing.T) {
	seed := testsize.Seed()
	rnd := rand.New(rand.NewPCG(seed, 1))
	type version struct {
		m    Members
		want []uint64
	}
	now := version{m: newMembers()}
	var before []version
	for step := range 20_000 {
		more := 9 // in how many of ten steps a session is added
		if step/5000%2 == 1 {
			more = 1
		}
		if len(now.want) > 0 && rnd.IntN(10) >= more {
			at := rnd.IntN(len(now.want))
			now.m.remove(now.want[at])
			now.want = slices.Delete(now.want, at, at+1)
		} else {
			session := uint64(100*step + 1) // ids usually arrive in ascending order
			if rnd.IntN(4) == 0 {
				session = rnd.Uint64N(session/8 + 1)
			}
			if at, there := slices.BinarySearch(now.want, session); !there {
				now.m.add(session)
				now.want = slices.Insert(now.want, at, session)
			}
		}
		if step%100 == 0 {
			before = append(before, version{now.m.frozen(), slices.Clone(now.want)})
		}
	}
	for i, v := range before {
		if got := slices.Collect(v.m.All()); !slices.Equal(got, v.want) || v.m.Len() != len(v.want) {
			t.Fatalf("seed %d, step %d: %d members, want %d", seed, 100*i, len(got), len(v.want))
		}
	}
}
