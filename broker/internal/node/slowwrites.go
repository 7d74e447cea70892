package node

import (
	"time"

	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/mmaplog"
)

// commitCheckEvery is the time between two checks of watchCommits.
const commitCheckEvery = 500 * time.Millisecond

// WritesStalled reports whether a write or a flush of a single broker is overdue. A write that waits for disk space does
// not count. It needs no lock.
func (nd *Node) WritesStalled() bool {
	o := &nd.Options
	flushOverdue := o.Fsync == mmaplog.SyncInterval && nd.Log.Stats().UnsyncedAge > o.FsyncInterval+quorum.MaxReadyLag
	return (flushOverdue || nd.commitOverdue.Load()) && !nd.Log.DiskFull()
}

// watchCommits times one write after the other, and sets commitOverdue. It returns when the node closes.
func (nd *Node) watchCommits() {
	ticker := time.NewTicker(commitCheckEvery)
	defer ticker.Stop()
	var target uint64
	var waited time.Duration // counted in ticks, so that a pause of the process is not blamed on the disk
	for {
		select {
		case <-nd.Ctx.Done():
			return
		case <-ticker.C:
		}
		if waited += commitCheckEvery; nd.Log.Committed() >= target {
			target, waited = nd.Log.CommitTarget(), 0
		}
		nd.commitOverdue.Store(waited >= quorum.MaxReadyLag)
	}
}
