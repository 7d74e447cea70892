package window

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func TestUnequalAmountsUseTheLimitAndNeverExceedIt(t *testing.T) {
	const limit, periodMs, periods = 90_000, 60_000, 20
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	for _, most := range []uint64{200, 8000} {
		random := rand.New(rand.NewPCG(seed, most))
		var w, exact Window
		var nowMs int64
		var total uint64
		for nowMs < periods*periodMs {
			units := 1 + random.Uint64N(most)
			if atMs := w.FitsAtMs(units, limit); atMs > nowMs {
				if w.Room(limit, atMs-1) >= units || atMs > exact.FitsAtMs(units, limit)+periodMs/Slots+1 {
					t.Fatalf("%d units wait until %d ms, but fit earlier", units, atMs)
				}
				nowMs = atMs
			}
			if room := w.Room(limit, nowMs); room < units || room > exact.Room(limit, nowMs) {
				t.Fatalf("at %d ms there is room for %d units, want %d to %d", nowMs, room, units, exact.Room(limit, nowMs))
			}
			w, exact = w.Add(units, nowMs, periodMs), append(exact, Entry{nowMs + periodMs, units})
			if len(w) > Slots+1 {
				t.Fatalf("the window has %d entries", len(w))
			}
			total += units
			nowMs += random.Int64N(120)
		}
		if least := uint64(periods * limit * 9 / 10); total < least {
			t.Errorf("%d units were admitted in amounts of up to %d, want at least %d", total, most, least)
		}
	}
}

func TestChangesLeaveACopyAsItWas(t *testing.T) {
	w := Window{{100, 2}, {200, 3}, {300, 4}}
	before := slices.Clone(w)
	for name, x := range map[string]struct{ got, want Window }{
		"add to the last slot":  {w.Add(1, 100, 201), Window{{200, 3}, {301, 5}}},
		"add at a past time":    {w.Add(1, 0, 250), Window{{100, 2}, {200, 3}, {300, 5}}},
		"refund beyond a slot":  {w.Refund(5), Window{{100, 2}, {200, 2}}},
		"refund more than all":  {w.Refund(10), nil},
		"end by an earlier end": {w.EndBy(200), Window{{100, 2}, {200, 7}}},
	} {
		if !slices.Equal(x.got, x.want) {
			t.Errorf("%s: got %v, want %v", name, x.got, x.want)
		}
	}
	if !slices.Equal(w, before) {
		t.Errorf("the window has changed from %v to %v", before, w)
	}
}
