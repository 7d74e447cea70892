package node

import (
	"bytes"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/dedup"
)

// Now reads the clocks that decide whether a job can still start. It needs no lock.
func (rd *Reader) Now() state.Now {
	return state.Now{DelayMs: rd.DelayNowMs(), LeaseMs: rd.NowMs(), AheadMs: rd.Delay.AheadMs()}
}

// ReadJob reads the tag and the start deadline of a message from the log, or from its copy. ok is false if the message
// is gone or unreadable. It must be called without the lock.
func (rd *Reader) ReadJob(m state.MessageName) (job dedup.Job, ok bool) {
	read, err := rd.Messages.Head(m, consumequeue.Entry{}, deadlineBytes)
	if err != nil {
		return job, false
	}
	// The head of a large record shows whether it has a deadline, which saves reading and verifying its body.
	if job.TagHash = read.Entry.TagHash; !bytes.Contains(read.Raw, []byte(codec.PropertyStartWithin)) {
		return job, true
	}
	if read, err = rd.Messages.Record(m, read.Entry); err != nil {
		return dedup.Job{}, false
	}
	job.Deadline = state.DeadlineOf(read.Raw, read.Entry.Flags, rd.Delay.AheadMs())
	return job, true
}

// deadlineBytes is how much of a record contains its start deadline, which is the first property.
const deadlineBytes = codec.HeaderBytes + codec.DelayedAssignedBytes + codec.MaxKeysBytes + 256
