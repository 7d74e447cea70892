package journal

import (
	"testing"
	"time"
)

// Epoch numbers never decrease with time. Until 2033 they equal the Unix time, which older releases use.
func TestEpochsNeverFall(t *testing.T) {
	last := int64(-1)
	for wall := time.Unix(0, 0); wall.Year() < 2300; wall = wall.Add(1000 * time.Hour) {
		epoch := EpochAt(wall)
		if epoch < last || wall.Year() < 2033 && epoch != wall.Unix() || epoch >= maxEpoch || wall.Year() < 2100 && epoch == last {
			t.Fatalf("%v: epoch %d after %d", wall, epoch, last)
		}
		last = epoch
	}
}
