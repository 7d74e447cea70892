package replica

import (
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/diskwatch"
)

// A node watches the reads of its pops and of its queue index. It also reads its own log regularly, because a
// follower has no pops.

// probeReads reads the last stable entry from its file, beside the Raft loop, unless the previous probe has not returned.
func (n *instance) probeReads() {
	log, stable := n.entries.log, n.Stable()
	if n.stableIndex == 0 || !n.probing.CompareAndSwap(false, true) {
		return
	}
	end := n.probes.Begin()
	go func() {
		_, err := log.ReadHeader(stable - codec.EntryBytes)
		end(err)
		n.probing.Store(false)
	}()
}

// readProblem says what has been wrong with this node's reads for longer than limit, or returns "".
func (n *instance) readProblem(limit time.Duration) string {
	pops, index := n.store.Reads()
	for _, w := range []*diskwatch.Watch{pops, &n.probes, index} {
		what := "log"
		if w == index {
			what = "queue index"
		}
		if waited, failing := w.Look(); failing > limit {
			return "the node's disk fails to read its " + what
		} else if waited > limit {
			return "a read of the node's " + what + " hangs"
		}
	}
	return ""
}
