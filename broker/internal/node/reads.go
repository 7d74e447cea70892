package node

import (
	"os"

	"github.com/leasemq/leasemq/internal/storage/diskwatch"
)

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
func (f *follower) Reads() (pops, index *diskwatch.Watch) { return &f.Messages.Reads, &f.indexReads }
