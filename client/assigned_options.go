package client

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

const (
	defaultCommitEvery    = 10_000
	defaultCommitInterval = time.Second
	defaultReadAhead      = 2 * protocol.MaxPopMessages
	defaultReadAheadBytes = protocol.MaxPopBytes
)

// AssignedOptions are those of Consumer.RunAssigned alone. The zero value is right for most.
type AssignedOptions struct {
	// CommitEvery is how many messages of a queue are done and not committed at most: after a crash so many come again.
	// The queue waits when there are more. 1: each message is committed before the next one begins. Default: 10,000.
	CommitEvery int
	// CommitInterval is how long it takes at most until what is done is committed, apart from the call itself. Default:
	// 1 s.
	CommitInterval time.Duration

	// ReadAhead is how many messages of each queue are read before their turn, and ReadAheadBytes how many bytes of them
	// as stored, at most 1 MiB; one message more may be on its way, however long it is. Default: 512, and 1 MiB.
	ReadAhead, ReadAheadBytes int

	// OnQueue is called when the consumer has been given a queue, before the first message of it is handled: to load what
	// belongs to the queue, for example. OnQueueGone is called when the consumer does not have it any more, after the last
	// handler has returned. lost is nil if the queue is given up in order: what is done is committed then, as soon as
	// OnQueueGone has returned. Else others may have the queue already, and what was not committed comes again: it is
	// ErrNotOwner or ErrSessionLost. A queue waits for both calls, and no other queue does. Each OnQueue is followed by an
	// OnQueueGone, unless a handler does not return (HungError).
	OnQueue     func(q OwnedQueue)
	OnQueueGone func(q OwnedQueue, lost error)
}

func (o AssignedOptions) withDefaults() AssignedOptions {
	if o.CommitEvery <= 0 {
		o.CommitEvery = defaultCommitEvery
	}
	if o.CommitInterval <= 0 {
		o.CommitInterval = defaultCommitInterval
	}
	if o.ReadAhead <= 0 {
		o.ReadAhead = defaultReadAhead
	}
	if o.ReadAheadBytes <= 0 || o.ReadAheadBytes > protocol.MaxPopBytes {
		o.ReadAheadBytes = defaultReadAheadBytes
	}
	return o
}
