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

// AssignedOptions configure Consumer.RunAssigned. The zero value suits most programs.
type AssignedOptions struct {
	// CommitEvery is the maximum number of handled but uncommitted messages per queue, and so the maximum number that a
	// crash repeats. At the limit, the queue waits for the commit. With 1, each message is committed before the next
	// one starts. Default: 10,000.
	CommitEvery int
	// CommitInterval is the longest time between handling a message and starting its commit. Default: 1 s.
	CommitInterval time.Duration

	// ReadAhead is the number of messages to prefetch per queue, and ReadAheadBytes is their maximum stored size, at
	// most 1 MiB. One more message of any size may be in transit. Default: 512 and 1 MiB.
	ReadAhead, ReadAheadBytes int

	// OnQueue is called when the consumer gets a queue, before the queue's first message is handled. Use it to load the
	// queue's state, for example.
	//
	// OnQueueGone is called when the consumer stops owning the queue, after the last handler has returned. After a
	// graceful hand-over, lost is nil, and the offset is committed when OnQueueGone returns. Otherwise lost is
	// ErrNotOwner or ErrSessionLost: another consumer may already own the queue, and will repeat the uncommitted
	// messages.
	//
	// Each call blocks only its own queue. Every OnQueue is followed by an OnQueueGone, unless a handler never returns
	// (see HungError).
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
