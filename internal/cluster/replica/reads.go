package replica

import (
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/diskwatch"
)

// A node watches the reads of its pops and of its queue index. It also reads its own log regularly, because a
// follower has no pops, and it repeats the reads that have failed, to learn when they work again.

// probeReads reads the last stable entry from its file, beside the Raft loop, unless the previous probe has not returned.
func (n *instance) probeReads() {
	log, position := n.entries.log, n.Stable()-codec.EntryBytes
	if n.stableIndex == 0 || !n.probing.CompareAndSwap(false, true) {
		return
	}
	end := n.probes.BeginAt(diskwatch.InLog(position, codec.EntryBytes))
	go func() {
		defer n.probing.Store(false)
		_, err := log.ReadHeader(position)
		end(err)
		n.probes.Retry(func(diskwatch.Place) error { return err }) // Reread would find this entry in the log's buffer
		pops, index := n.store.Reads()
		pops.Retry(n.store.Reread)
		index.Retry(n.store.Reread)
	}()
}

// readFault says what has been wrong with this node's reads for longer than limit.
func (n *instance) readFault(limit time.Duration) fault {
	pops, index := n.store.Reads()
	for _, w := range []*diskwatch.Watch{pops, &n.probes, index} {
		what := "log"
		if w == index {
			what = "queue index"
		}
		if pending, failing := w.Look(); failing.For > limit {
			return fault{why: "the node's disk fails to read its " + what, read: failing.Place}
		} else if pending.For > limit {
			return fault{why: "a read of the node's " + what + " hangs", read: pending.Place}
		}
	}
	return fault{}
}
