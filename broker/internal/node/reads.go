package node

import (
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/leasemq/leasemq/internal/storage/diskwatch"
	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/mmaplog"
)

// readIndex is consumequeue.Options.ReadAt.
func (nd *Node) readIndex(f *os.File, b []byte, off int64) (int, error) {
	end := nd.indexReads.BeginAt(diskwatch.Place{File: f.Name(), Offset: off, Bytes: len(b)})
	n, err := nd.readIndexUnwatched(f, b, off)
	end(err)
	return n, err
}

func (nd *Node) readIndexUnwatched(f *os.File, b []byte, off int64) (int, error) {
	if read := nd.Options.IndexRead; read != nil {
		return read(f, b, off)
	}
	return f.ReadAt(b, off)
}

// Reads implements quorum.Store.
func (f *follower) Reads() (pops, index *diskwatch.Watch) { return &f.Messages.Reads, &f.indexReads }

// Reread implements quorum.Store.
func (f *follower) Reread(at diskwatch.Place) (err error) {
	b := make([]byte, at.Bytes)
	if at.File != "" {
		err = f.rereadIndex(at, b)
	} else if end := uint64(at.Offset) + uint64(at.Bytes); end <= f.Log.Appended() { // the log may have been cut
		err = f.Log.ReadAt(b, uint64(at.Offset))
	}
	if errors.Is(err, mmaplog.ErrRemoved) || errors.Is(err, fs.ErrNotExist) || err == io.EOF || readfault.IsDamage(err) {
		return nil
	}
	return err
}

func (f *follower) rereadIndex(at diskwatch.Place, b []byte) error {
	file, err := os.Open(at.File)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = f.readIndexUnwatched(file, b, at.Offset)
	return err
}
