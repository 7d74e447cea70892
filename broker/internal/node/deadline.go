package node

import (
	"bytes"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/dedup"
	"github.com/leasemq/leasemq/state"
)

// Now reads the clocks that decide whether a job can still start. It needs no lock.
func (rd *Reader) Now() state.Now {
	return state.Now{DelayMs: rd.DelayNowMs(), LeaseMs: rd.NowMs(), AheadMs: rd.Delay.AheadMs()}
}

// ReadJob reads the tag and the start deadline of a message from the log, or from its copy. ok is false if the message
// is gone or unreadable. It must be called without the lock.
func (rd *Reader) ReadJob(m state.MessageName) (job dedup.Job, ok bool) {
	var one [1]consumequeue.Entry
	entry, copied := rd.CopyOf(m.Topic, m.Queue, m.Offset)
	if !copied {
		if n, err := rd.Index.Read(m.Topic, m.Queue, m.Offset, one[:]); err != nil || n == 0 {
			return job, false
		}
		entry = one[0]
	}
	if !rd.IsValidEntry(entry) {
		return job, false
	}
	if entry.Size > deadlineBytes && rd.lacksDeadline(entry) {
		return dedup.Job{TagHash: entry.TagHash}, true
	}
	record := make([]byte, entry.Size)
	if rd.Log.ReadAt(record, entry.Position) != nil {
		return job, false
	}
	h, _, _, err := codec.ReadRecord(record)
	if err != nil || !state.IsRecordOf(record, h.Type, m, entry.Flags) {
		return job, false
	}
	return dedup.Job{TagHash: entry.TagHash, Deadline: state.DeadlineOf(record, entry.Flags, rd.Delay.AheadMs())}, true
}

// deadlineBytes is how much of a record contains its start deadline, which is the first property.
const deadlineBytes = codec.HeaderBytes + codec.DelayedAssignedBytes + codec.MaxKeysBytes + 256

// lacksDeadline reports whether the start of a large record shows that it has no start deadline, which saves reading
// and verifying its body.
func (rd *Reader) lacksDeadline(entry consumequeue.Entry) bool {
	var start [deadlineBytes]byte
	return rd.Log.ReadAt(start[:], entry.Position) == nil && !bytes.Contains(start[:], []byte(codec.PropertyStartWithin))
}
