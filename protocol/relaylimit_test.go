package protocol

import (
	"math"
	"testing"
)

func TestWillsTakeNoPlaceOfAnOrdinaryConnection(t *testing.T) {
	for files, want := range map[uint64]struct{ connections, wills int }{
		1024: {256, 32}, 4096: {1536, 64}, 22_024: {10_000, 500}, math.MaxUint64: {10_000, 2000},
	} {
		if connections, wills := RelayLimits(files); connections != want.connections || wills != want.wills {
			t.Errorf("%d files: %d connections and %d wills, want %+v", files, connections, wills, want)
		}
	}
}
