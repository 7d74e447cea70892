package node

import (
	"os"
	"time"

	"github.com/leasemq/leasemq/internal/storage/diskwatch"
	"github.com/leasemq/leasemq/journal"
)

// ReadIsLate reports whether a read must stop the lease clock. Reads of the index do not count, because a pop needs them
// before its grant.
func (nd *Node) ReadIsLate() bool {
	waited, _ := nd.PopReads.Look()
	return waited > journal.MaxStepMs*time.Millisecond
}

// readIndex is consumequeue.Options.ReadAt.
func (nd *Node) readIndex(f *os.File, b []byte, off int64) (int, error) {
	read := nd.Options.IndexRead
	if read == nil {
		read = (*os.File).ReadAt
	}
	end := nd.indexReads.Begin()
	n, err := read(f, b, off)
	end(err)
	return n, err
}

// Reads implements quorum.Store.
func (f *follower) Reads() (pops, index *diskwatch.Watch) { return &f.PopReads, &f.indexReads }
