package node

import (
	"log/slog"
	"testing"

	"github.com/leasemq/leasemq/internal/storage/budget"
	"github.com/leasemq/leasemq/mmaplog"
)

func TestIndexIsNotMappedNearTheWatermark(t *testing.T) {
	const segmentBytes, freeAtWatermark = 64 << 10, 1 << 30
	o := mmaplog.Options{Dir: t.TempDir(), IO: mmaplog.IOMapped, SegmentBytes: segmentBytes, Logger: slog.New(slog.DiscardHandler)}
	log, err := mmaplog.Open(o, func(mmaplog.Record) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	defer log.Abort()
	if log.Traits().StagedOnly {
		t.Skip("the file system does not allow mapped mode")
	}
	var nd Node
	nd.Log = log
	nd.disk.checked.Store(&budget.Disk{Measured: true, Segment: segmentBytes, Margin: freeAtWatermark})
	for distance, want := range map[int64]bool{mappedIndexMarginBytes / 2: false, 2 * mappedIndexMarginBytes: true} {
		nd.disk.free.Store(freeAtWatermark + distance)
		if got := nd.mayMapIndex(); got != want {
			t.Errorf("%d bytes before the watermark, mayMapIndex returns %v", distance, got)
		}
	}
}
