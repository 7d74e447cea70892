package mmaplog

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

// reserve is disk space that the log sets aside for a full disk, in allocated files (pieces) that are never read. The
// pieces are deleted one at a time when an operation that must not fail needs space, such as a start, an ack or a
// snapshot. See Log.Reserve.
//
// The files need not be durable, because any that a power loss destroys are created again.
type reserve struct {
	fs  FS
	dir string // <Dir>/reserve

	bytes  atomic.Int64 // the total size of the pieces; changed under mu
	mu     sync.Mutex   // held while pieces are created or deleted
	pieces []reservePiece
	next   int // the number, and file name, of the next piece
}

type reservePiece struct {
	path  string
	bytes int64
}

const (
	reserveDirName = "reserve"
	// reservePieces is the number of pieces in a reserve. Freeing it in steps keeps other programs on the disk from
	// taking all of it at once.
	reservePieces = 32
	minPieceBytes = 64 << 10
)

// open initializes the reserve from the files that an earlier run left in the reserve directory under dir. It allocates
// any missing blocks of each file, and deletes a file if a resource shortage prevents that. A missing directory means
// that the reserve is empty.
func (r *reserve) open(fs FS, dir string) error {
	r.fs, r.dir = fs, filepath.Join(dir, reserveDirName)
	names, err := fs.ReadDir(r.dir)
	if isNotExist(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("mmaplog: %w", err)
	}
	for _, name := range names {
		number, err := strconv.Atoi(name)
		if err != nil {
			continue // not a piece
		}
		r.next = max(r.next, number+1)
		path := filepath.Join(r.dir, name)
		size, err := refill(fs, path)
		if IsShortage(err) {
			err = fs.Remove(path)
		}
		if err != nil {
			return fmt.Errorf("mmaplog: %w", err)
		}
		if size > 0 {
			r.pieces = append(r.pieces, reservePiece{path, size})
			r.bytes.Add(size)
		}
	}
	return nil
}

// refill allocates the missing blocks of a piece and returns its size, or 0 on an error. Copying a data directory turns
// the pieces into sparse files.
func refill(fs FS, path string) (size int64, err error) {
	f, err := fs.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	if size, err = f.Size(); err == nil && size > 0 {
		err = f.Allocate(0, size)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return 0, err
	}
	return size, nil
}

// resize grows or shrinks the reserve to about want bytes.
func (r *reserve) resize(want int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.pieces) > 0 && r.bytes.Load()-r.pieces[len(r.pieces)-1].bytes >= want {
		if err := r.removeLast(); err != nil {
			return err
		}
	}
	for r.bytes.Load() < want {
		if err := r.add(min(max(want/reservePieces, minPieceBytes), want-r.bytes.Load())); err != nil {
			return err
		}
	}
	return nil
}

func (r *reserve) add(n int64) error {
	if err := r.fs.MkdirAll(r.dir); err != nil {
		return err
	}
	path := filepath.Join(r.dir, strconv.Itoa(r.next))
	f, err := r.fs.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Allocate(0, n), f.Close()); err != nil {
		return errors.Join(err, r.fs.Remove(path))
	}
	r.pieces = append(r.pieces, reservePiece{path, n})
	r.next++
	r.bytes.Add(n)
	return nil
}

func (r *reserve) removeLast() error {
	last := r.pieces[len(r.pieces)-1]
	if err := r.fs.Remove(last.path); err != nil && !isNotExist(err) {
		return err
	}
	r.pieces = r.pieces[:len(r.pieces)-1]
	r.bytes.Add(-last.bytes)
	return nil
}

// free deletes pieces until it has freed at least n bytes or none are left. It returns the bytes freed.
func (r *reserve) free(n int64) (freed int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	held := r.bytes.Load()
	for len(r.pieces) > 0 && held-r.bytes.Load() < n {
		if r.removeLast() != nil {
			break
		}
	}
	return held - r.bytes.Load()
}

// Reserve sets n bytes of disk space aside, in addition to the segments. Writes that must not fail use that space when
// the disk is full. An error means only that the reserve is smaller than n.
func (l *Log) Reserve(n int64) error {
	if err := l.reserve.resize(n); err != nil {
		return fmt.Errorf("mmaplog: reserve of disk space: %w", err)
	}
	return nil
}

// Reserved returns the current size of the reserve, in bytes.
func (l *Log) Reserved() int64 { return l.reserve.bytes.Load() }

// GiveReserve frees at least n bytes of the reserve, or all that is left. It returns the number of bytes freed.
func (l *Log) GiveReserve(n int64) int64 { return l.reserve.free(n) }

// withReserve calls write, which must be safe to repeat. While write fails for lack of disk space, withReserve frees a
// piece of the reserve and tries again.
func (l *Log) withReserve(write func() error) error {
	for {
		if err := write(); !IsFull(err) || l.reserve.free(1) == 0 {
			return err
		}
	}
}

// awaitRoom calls write, which writes to allocated blocks of a segment. On a copy-on-write file system such as btrfs,
// or in a file that shares blocks with a copy, that write can still find the disk full. awaitRoom then frees the
// reserve, and after that waits for space, unless the log is starting or closing. Meanwhile the records stay in the
// ring, and no request that depends on them is answered.
func (l *Log) awaitRoom(write func() error) error {
	waited := false
	for pause := firstRetryPause; ; pause = min(2*pause, maxRetryPause) {
		err := l.withReserve(write)
		if !IsFull(err) || !l.ready.Load() || l.closing.Load() {
			if waited && err == nil {
				l.o.Logger.Info("the log can be written again")
			}
			return err
		}
		if !waited {
			waited = true
			l.o.Logger.Error("the file system has no space to overwrite allocated blocks: "+
				"all writes wait until space is freed",
				slog.Any("error", err))
		}
		select {
		case <-time.After(pause):
		case <-l.done:
			return err
		}
	}
}
