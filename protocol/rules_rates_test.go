package protocol

import "testing"

func TestRatesAreWrittenAsCommandsReadThem(t *testing.T) {
	for perMs, want := range map[uint32]string{0: "20", 1000: "20", 1500: "20/1.5s", 60_000: "20/m", 900_000: "20/15m", 3_600_000: "20/h"} {
		if got := TextOfRate(20, perMs); got != want {
			t.Errorf("20 per %d ms is %q, want %q", perMs, got, want)
		}
	}
}

func TestRemovingTheRateOfKeysResetsItsPeriod(t *testing.T) {
	old := GroupRules{MaxKeyRate: 20, KeyRatePerMs: 60_000}.WithDefaults()
	if got, want := (GroupRules{MaxKeyRate: UnlimitedPerKey}).Merge(old), (GroupRules{}).WithDefaults(); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
