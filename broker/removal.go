package broker

import "github.com/leasemq/leasemq/mmaplog"

// Index entries of messages that were removed stay until the removal is committed.

// goneRun is index entries that are removed when the log has committed end; or all of a topic's, when end is on the
// disk: after a power cut the topic may be there again.
type goneRun struct {
	drop  bool   // the whole topic
	queue uint32 // slot
	topic uint32 // id
	begin uint64
	end   uint64
}

// removeEntries has the index entries of a queue below an offset removed, when the record that moved its beginning is
// committed.
func (e *section) removeEntries(queueSlot uint32, begin uint64) {
	e.gone = append(e.gone, goneRun{queue: queueSlot, topic: e.queueRun[queueSlot].topic, begin: begin, end: e.log.Appended()})
}

// removeEntriesTo removes the index entries of messages whose removal is committed.
func (e *section) removeEntriesTo(committed uint64) {
	n := 0
	for ; n < len(e.gone) && e.gone[n].end <= committed; n++ {
		if e.gone[n].drop {
			if e.o.Fsync != mmaplog.SyncNever && e.log.Synced() < e.gone[n].end {
				break
			}
			e.index.Drop(e.gone[n].topic)
			continue
		}
		if run := &e.queueRun[e.gone[n].queue]; run.topic == e.gone[n].topic {
			run.index.SetBegin(e.gone[n].begin)
		}
	}
	e.gone = append(e.gone[:0], e.gone[n:]...)
}

// freedGroups notes that many leases of some groups are over at once: what a cap held back may go on, also where their
// sessions wait for messages of other topics.
func (e *section) freedGroups(groups []uint32) {
	for _, g := range groups {
		for _, sub := range e.State.Leases.SubsOfGroup(g) {
			for full := &e.subRun[sub].waiters[sessionFull]; full.head != nil; {
				e.moveWaiter(full.head, inLine)
			}
			e.markDirty(sub)
		}
	}
	e.uncap()
}

// groupsOf lists the groups that read a topic.
func (e *section) groupsOf(topic uint32) (groups []uint32) {
	for _, sub := range e.State.Leases.SubsOf(topic) {
		groups = append(groups, e.State.Leases.At(sub).Group)
	}
	return groups
}
