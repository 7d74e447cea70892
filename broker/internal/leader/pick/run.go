package pick

import "github.com/leasemq/leasemq/codec"

// takeRuns takes the unread jobs from offset on, for as long as decide would simply take each. It returns the offset of
// the first job that it has left to decide, which finds every hold.
func (p *Picker) takeRuns(q *queueUse, offset, end uint64) uint64 {
	if p.Keyed || p.hasSuspects || p.ShortOfMemory || q.pos.Ahead > 0 {
		return offset
	}
	for offset < end {
		n := p.roomForRun(q, end-offset)
		if n < 2 {
			return offset
		}
		first, entries := offset, p.topic.Deliverable(q.number, offset, n)
		for i := range entries {
			size := codec.Padded(int(entries[i].Size))
			if p.bytes+size > p.MaxBytes {
				break
			}
			p.addRow(Place{q.number, offset}, &entries[i], size, 0)
			p.Read = append(p.Read, entries[i].Position)
			offset++
		}
		if offset == first {
			return offset
		}
		p.addRun(Place{q.number, first}, codec.RunNew)
		p.Runs[len(p.Runs)-1].Count += uint32(offset - first - 1)
		p.countTaken(q, &job{from: atCursor}, int(offset-first))
	}
	return offset
}

// roomForRun returns how many of the unread jobs of q a run may have. It is 0 near a limit on unsettled jobs.
func (p *Picker) roomForRun(q *queueUse, unread uint64) int {
	n := min(int(min(unread, uint64(p.MaxJobs))), p.MaxJobs-len(p.Rows), p.LeaseRoom(q.leased), p.Record.Keys-len(p.Keys))
	firstFillsRecord := len(p.Runs)+1 >= p.Record.Runs
	if p.recordIsFull() || firstFillsRecord || !p.AllowsUnsettled(q.unsettled+n-1, p.firstDeliveries+n-1) {
		return 0
	}
	return n
}
