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
	"syscall"
	"time"
)

// reserve is disk space that the log keeps for a full disk: allocated files that nobody reads. They are given back
// one by one when something that must not be refused lacks room: a start, an ack, a snapshot. See Log.Reserve.
//
// Nothing of it need be durable: what a power loss takes is made again.
type reserve struct {
	fs  FS
	dir string // <Dir>/reserve

	bytes  atomic.Int64 // of all pieces; changed under mu
	mu     sync.Mutex   // held while files are made and removed
	pieces []reservePiece
	next   int // number of the next piece
}

type reservePiece struct {
	path  string
	bytes int64
}

const (
	reserveDirName = "reserve"
	// reservePieces is in how many steps a reserve is given back, so that others on the disk do not get all of it at
	// once.
	reservePieces     = 32
	reserveLeastPiece = 64 << 10
)

// open finds what an earlier run held.
func (r *reserve) open(fs FS, dir string) error {
	r.fs, r.dir = fs, filepath.Join(dir, reserveDirName)
	names, err := fs.ReadDir(r.dir)
	if isGone(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("mmaplog: %w", err)
	}
	for _, name := range names {
		number, err := strconv.Atoi(name)
		if err != nil {
			continue // somebody else's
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

// refill gives a piece the blocks that it lacks, and returns its size; 0 if it cannot have them. A copy of a file is
// one hole where nothing was written.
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

// hold brings the reserve to want bytes.
func (r *reserve) hold(want int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.pieces) > 0 && r.bytes.Load()-r.pieces[len(r.pieces)-1].bytes >= want {
		if err := r.removeLast(); err != nil {
			return err
		}
	}
	for r.bytes.Load() < want {
		if err := r.add(min(max(want/reservePieces, reserveLeastPiece), want-r.bytes.Load())); err != nil {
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
	if err := r.fs.Remove(last.path); err != nil && !isGone(err) {
		return err
	}
	r.pieces = r.pieces[:len(r.pieces)-1]
	r.bytes.Add(-last.bytes)
	return nil
}

// give frees at least n bytes, or all that is left, and returns how many.
func (r *reserve) give(n int64) (given int64) {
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

// Reserve has the log keep n bytes of the disk for itself, beside its segments. What it writes that must not be
// refused takes them when the disk is full. An error says that there is less; it harms nothing else.
func (l *Log) Reserve(n int64) error {
	if err := l.reserve.hold(n); err != nil {
		return fmt.Errorf("mmaplog: reserve of disk space: %w", err)
	}
	return nil
}

// Reserved is how many bytes Reserve has kept, and not yet given back.
func (l *Log) Reserved() int64 { return l.reserve.bytes.Load() }

// GiveReserve frees n bytes of what Reserve has kept, or what is left of it. It returns how many are free now that
// were not.
func (l *Log) GiveReserve(n int64) int64 { return l.reserve.give(n) }

// onReserve runs a write that may be repeated, and gives back pieces of the reserve as long as that has no room.
func (l *Log) onReserve(write func() error) error {
	for {
		if err := write(); !l.lacksRoom(err) || l.reserve.give(1) == 0 {
			return err
		}
	}
}

// fullBytes is how little is free on a disk on which a failed store is put down to that.
const fullBytes = 1 << 20

// lacksRoom reports whether a write failed because the disk is full. Of a page of a mapping the system says only that
// it cannot be stored to.
func (l *Log) lacksRoom(err error) bool {
	if !errors.Is(err, syscall.EFAULT) {
		return IsFull(err)
	}
	free, _, spaceErr := l.o.FS.Space(l.dir)
	return spaceErr == nil && free < fullBytes
}

// awaitRoom runs a write to allocated blocks of a segment. A file system that copies what is overwritten (btrfs;
// files that share blocks with a copy) may lack room for it all the same: then the reserve goes, and without one the
// log waits. What is to be written stays in the ring meanwhile, and nobody is answered.
func (l *Log) awaitRoom(write func() error) error {
	waited := false
	for pause := retryFirst; ; pause = min(2*pause, retryMost) {
		err := l.onReserve(write)
		if !l.lacksRoom(err) || !l.ready.Load() || l.closing.Load() {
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
