package node

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
)

// A pop and its ack write about the same amount of log for one job as for many. Single pops of small jobs therefore write
// more than their jobs free, and would use up the last segment of a full disk, after which nothing could be popped. So
// the smaller a pop is, the more of that segment it must leave to larger ones.

const (
	// popAndAckBytes is about what a pop of one job and its ack append on a single broker.
	popAndAckBytes = 250
	// largePopJobs is the size from which a pop may use all the room that grants have.
	largePopJobs = 64
	// backlogLifetimeMs is how long a count of the backlog is reused.
	backlogLifetimeMs = 1000
)

// backlogCount is a recent result of Node.backlog. The journal lock guards it.
type backlogCount struct{ jobs, expiresMs int64 }

// CheckRoomForPop returns the refusal of a pop that would use the room of larger ones, or nil. bytes is the size of the
// records of its jobs. It needs the lock.
func (nd *Node) CheckRoomForPop(grant journal.Need, jobs, bytes int) error {
	if jobs == 0 || jobs >= largePopJobs {
		return nil
	}
	left, full := nd.Journal.DiskRoom()
	if !full {
		return nil
	}
	segment, cost := nd.Log.Recovery().SegmentBytes, int64(popAndAckBytes)
	if nd.Options.Quorum != nil {
		cost += 2 * codec.EntryBytes
	}
	left -= segment/keptShare[grant.Disk] + nd.owed() + int64(grant.Bytes) // as in checkDiskFor
	// Such pops write perSegment bytes to finish the jobs of one segment. A third of that lets pops of several times
	// their size finish a segment, which can then be deleted.
	perSegment := segment * cost / int64(max(bytes, 1))
	lack := min(perSegment/3, segment*3/4) - left
	if lack <= 0 || nd.backlog()/int64(jobs)*cost <= left {
		return nil
	}
	advice := fmt.Sprintf("Pop %d or more jobs at once, for example with more workers in one consumer or a larger prefetch", largePopJobs)
	if nd.Policy.Load().Bytes <= 0 {
		advice += ", and set the broker's --retention-size so that finished messages are deleted"
	}
	return &protocol.RequestError{Status: protocol.StoreFull, Detail: uint64(lack),
		Message: "no disk space for pops of so few jobs: the rest is kept for larger pops, which can drain the backlog. " + advice}
}

// backlog returns about how many deliveries all groups still need. It needs the lock.
func (nd *Node) backlog() int64 {
	c, st := &nd.disk.backlog, nd.State
	if nowMs := nd.NowMs(); nowMs >= c.expiresMs {
		*c = backlogCount{jobs: int64(st.Leases.Unsettled()), expiresMs: nowMs + backlogLifetimeMs}
		for _, slot := range st.Leases.Subs() {
			for q, queueSlot := range st.Topics.QueuesOf(st.Topics.SlotOf(st.Leases.At(slot).Topic)) {
				next, end := st.Leases.Position(slot, uint16(q)).Next, st.Topics.Queue(queueSlot).Next
				c.jobs += int64(end - min(next, end))
			}
		}
	}
	return c.jobs
}
