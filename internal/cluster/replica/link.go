package replica

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/mmaplog"
)

// Lane is one of the two streams from a node to a peer.
type Lane uint8

const (
	// Control carries heartbeats, votes and acknowledgements, which must not wait behind entries.
	Control Lane = iota
	// Entries carries the leader's records.
	Entries
)

// Transport carries frames to other nodes, which pass them to Replica.Receive. It may lose, repeat and reorder them.
type Transport interface {
	// Send sends a frame to the member with a name, and must not keep it. It may block while the peer is slow, but not
	// after ctx has ended. One goroutine calls it for each peer and lane.
	Send(ctx context.Context, to string, lane Lane, frame []byte) error
}

const (
	queuedMessages = 256
	servedRequests = 4
	// keptFrameBytes is the largest buffer that a lane keeps for small frames.
	keptFrameBytes = 16 << 20
)

// outgoing is a message that waits for its lane. Its records are read only when it is sent.
type outgoing struct {
	head       []byte
	from       *instance // nil if the message has no records
	begin, end uint64
}

// link sends messages to one peer, so that the Raft loop never waits for the network or for old records.
type link struct {
	name    string
	lanes   [2]chan outgoing
	failed  atomic.Bool   // a message was lost since the Raft loop last looked
	serving chan struct{} // has an element for each request of the peer that is being served
	// lastReport is the peer's newest report, or nil. It outlives the engine, unlike peerState.
	lastReport atomic.Pointer[receivedReport]
	// receivedBytes is the latest total of Replica.NoteProgress.
	receivedBytes atomic.Int64

	clockMu sync.Mutex
	clock   skewEstimate // of the peer's wall clock against this node's monotonic time
	// delayClock is the peer's newest estimate of the cluster's delay clock, minus this node's monotonic time.
	delayClock time.Duration
}

func newLink(name string) *link {
	k := &link{name: name, serving: make(chan struct{}, servedRequests)}
	for lane := range k.lanes {
		k.lanes[lane] = make(chan outgoing, queuedMessages)
	}
	return k
}

// enqueue drops the message if the lane is full. Raft repeats what is lost.
func (k *link) enqueue(lane Lane, m outgoing) {
	select {
	case k.lanes[lane] <- m:
	default:
		k.failed.Store(true)
	}
}

// run sends the messages of a lane. When last is closed, it returns as soon as the lane is empty.
func (k *link) run(ctx context.Context, last <-chan struct{}, t Transport, lane Lane) {
	var frame []byte
	for {
		var m outgoing
		select {
		case m = <-k.lanes[lane]:
		case <-last:
			if len(k.lanes[lane]) == 0 {
				return
			}
			continue
		}
		if cap(frame) > keptFrameBytes && m.end-m.begin < messageBytes {
			frame = nil
		}
		var err error
		if frame = append(frame[:0], m.head...); m.from != nil {
			frame, err = m.appendRecords(frame)
		}
		if err != nil || t.Send(ctx, k.name, lane, frame) != nil {
			k.failed.Store(true)
		}
	}
}

// appendRecords reads the records of a message. It verifies those that may come from the disk, and has the first
// damaged one restored.
func (m *outgoing) appendRecords(frame []byte) ([]byte, error) {
	log, at := m.from.entries.log, len(frame)
	frame, err := log.AppendRecords(frame, m.begin, m.end)
	if err == nil && m.begin < m.from.Stable() {
		for records := frame[at:]; len(records) > 0 && err == nil; {
			var size int
			_, size, err = firstEntry(records)
			records = records[size:]
		}
	}
	if err != nil && !errors.Is(err, mmaplog.ErrRemoved) && m.from.ctx.Err() == nil {
		m.from.restoreFrom(m.begin, m.end)
	}
	return frame, cmp.Or(m.from.ctx.Err(), err) // the log may have been cut during the read
}
