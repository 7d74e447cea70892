package node

import (
	"fmt"
	"math"

	"github.com/leasemq/leasemq/internal/storage/budget"
)

// The watermark keeps a margin of the disk free, so that consumers can work a backlog off. The margin that they need
// depends on the broker's data, and not on what other programs store on the same disk.

// AutoWatermark is the Options.Watermark that adapts the margin to the broker's share of the disk.
const AutoWatermark = math.MinInt32

// minAutoMarginBytes is the least that AutoWatermark keeps free on a disk of ten times that size or more.
const minAutoMarginBytes = 1 << 30

// checksDisk reports whether the watermark and the reserve apply. It needs no lock.
func (nd *Node) checksDisk() bool {
	watermark := nd.watermark.Load()
	return nd.disk.total.Load() > 0 && (watermark > 0 || watermark == AutoWatermark)
}

// freeAtWatermark returns the free bytes of the disk when its usage equals the watermark.
func (nd *Node) freeAtWatermark() int64 {
	total := nd.disk.total.Load()
	if percent := nd.watermark.Load(); percent != AutoWatermark {
		return total / 100 * (100 - percent)
	}
	usable := total - nd.disk.foreign.Load() // a tenth of this is a ninth of the data that fills the rest
	return min(max(usable/10, minAutoMarginBytes), total/10)
}

// storedBytes estimates the size of the data directory. It needs the lock.
func (nd *Node) storedBytes() int64 {
	_, snapshot := nd.Journal.Newest()
	entries := int64(nd.State.Topics.Messages()) + int64(nd.State.Delayed.Len())
	return nd.logBytes() + nd.Log.Reserved() + 2*snapshot + entries*budget.IndexEntryBytes
}

func (nd *Node) logBytes() int64 {
	return int64(nd.Log.Stats().Segments) * nd.Log.Recovery().SegmentBytes
}

// deletableBytes returns the most that retention could free. The current and the next segment always stay.
func (nd *Node) deletableBytes() int64 { return nd.logBytes() - 2*nd.Log.Recovery().SegmentBytes }

// watermarkPurpose completes the sentence of a refusal that the watermark has caused.
func (nd *Node) watermarkPurpose() string {
	if percent := nd.watermark.Load(); percent != AutoWatermark {
		return fmt.Sprintf(" to stay below its --watermark of %d%%", percent)
	}
	return " to keep the margin of its --watermark"
}

// localSpaceAdvice tells the operator how to gain lackBytes on this node's disk. onlyWatermark says that the write
// would be allowed without a margin.
func (nd *Node) localSpaceAdvice(lackBytes int64, onlyWatermark bool) string {
	total, foreign := nd.disk.total.Load(), nd.disk.foreign.Load()
	if foreign <= total/2 {
		return nd.freeSpaceAdvice()
	}
	cause := fmt.Sprintf("Other programs have filled %d%% of the disk. ", int(100*float64(foreign)/float64(total)))
	switch {
	case nd.deletableBytes() >= lackBytes:
		return cause + nd.freeSpaceAdvice()
	case onlyWatermark:
		return cause + "Free some space, use another disk, or start the broker with --watermark 0"
	default:
		return cause + "Free some space, or use another disk"
	}
}
