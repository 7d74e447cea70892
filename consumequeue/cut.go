package consumequeue

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/internal/storage/indexsum"
	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/mmaplog"
)

// maxProbes limits how many queue directories recovery checks concurrently.
const maxProbes = 8

// reconcile makes the index directory match the recovered queues, as FinishRecovery describes. It lists the directory
// once and makes no system call for a queue that has no directory, because most queues may be empty.
func (x *Index) reconcile() error {
	found, err := x.files.list(x.log)
	if err != nil {
		return fmt.Errorf("consumequeue: %w", err)
	}
	withFiles := make(map[*Queue]struct{}, len(found))
	for _, key := range found {
		withFiles[x.queues[key]] = struct{}{}
	}
	for _, q := range x.all {
		if q == nil || q.begin.Load() >= q.recoveredFrom {
			continue
		}
		if _, ok := withFiles[q]; !ok {
			return q.incomplete(q.begin.Load())
		}
	}
	if err := x.reconcileFiles(found); err != nil {
		if _, incomplete := errors.AsType[*IncompleteError](err); incomplete {
			return err
		}
		return fmt.Errorf("consumequeue: %w", err)
	}
	x.files.removeEmpty(found)
	return nil
}

// reconcileFiles checks the directories of the queues in found, and removes those of unknown queues. The work consists
// of system calls, so it runs in parallel. If several queues fail, it returns the error of the first one in found.
func (x *Index) reconcileFiles(found []queueKey) error {
	var next atomic.Int64
	var failed atomic.Int64 // lowest index in found that has failed
	failed.Store(int64(len(found)))
	var mu sync.Mutex
	var failure error
	var wg sync.WaitGroup
	for range min(runtime.GOMAXPROCS(0), maxProbes, len(found)) {
		wg.Go(func() {
			p := new(probe)
			for {
				i := next.Add(1) - 1
				if i >= failed.Load() {
					return
				}
				key := found[i]
				var err error
				if q := x.queues[key]; q != nil {
					err = x.files.reconcile(q, p, x.log)
				} else {
					x.log.Info("removed the index of an unknown queue", "topic", key.topic, "queue", key.queue)
					err = x.files.removeQueue(key.topic, key.queue)
				}
				if err != nil {
					mu.Lock()
					if i < failed.Load() {
						failed.Store(i)
						failure = err
					}
					mu.Unlock()
				}
			}
		})
	}
	wg.Wait()
	return failure
}

func (q *Queue) incomplete(offset uint64) error {
	return &IncompleteError{q.topic, q.queue, offset, q.recoveredFrom}
}

// list returns the queues that have a directory, grouped by topic. It removes empty topic directories, and ignores
// names that this package does not create.
func (f *files) list(log *slog.Logger) (found []queueKey, err error) {
	topics, err := os.ReadDir(f.dir)
	if err != nil {
		return nil, err
	}
	for _, t := range topics {
		dir := filepath.Join(f.dir, t.Name())
		topic, ok := parseNumber(t.Name(), 32)
		if !ok || !t.IsDir() {
			log.Warn("ignoring an unknown directory in the queue index", "path", dir)
			continue
		}
		queues, err := os.ReadDir(dir)
		if err != nil {
			return nil, err
		}
		for _, name := range queues {
			if queue, ok := parseNumber(name.Name(), 16); ok {
				found = append(found, queueKey{uint32(topic), uint16(queue)})
			}
		}
		if len(queues) == 0 {
			os.Remove(dir)
		}
	}
	return found, nil
}

// removeEmpty removes the empty directories of the topics in found, which must be grouped by topic.
func (f *files) removeEmpty(found []queueKey) {
	for i, key := range found {
		if i == 0 || found[i-1].topic != key.topic {
			os.Remove(topicDir(f.dir, key.topic))
		}
	}
}

// reconcile checks that the files of q contain the entries that recovery did not replay, and returns an
// *IncompleteError if they do not. It also removes files and entries outside the queue's range, and restores the size
// of each file.
func (f *files) reconcile(q *Queue, p *probe, log *slog.Logger) error {
	begin, end := q.begin.Load(), q.end.Load()
	dir := queueDir(f.dir, q.topic, q.queue)
	names, err := p.names(dir)
	if err != nil {
		return err
	}
	unchecked := begin // first offset that no checked file covers
	for _, name := range names {
		first, ok := parseFile(name)
		if !ok {
			log.Warn("ignoring an unknown file in the queue index", "path", filepath.Join(dir, name))
			continue
		}
		key := keyOf(q, first)
		if first >= end || first+FileEntries <= begin {
			f.closeStore(key)
			log.Info("removed an index file that is outside its queue's range",
				"path", key.path(f.dir), "begin", begin, "end", end)
			if err := f.unlink(key); err != nil {
				return err
			}
			continue
		}
		if first > unchecked && unchecked < q.recoveredFrom {
			return q.incomplete(unchecked)
		}
		if err := f.reconcileFile(q, key, p, log); err != nil {
			return err
		}
		unchecked = first + FileEntries
	}
	if unchecked < q.recoveredFrom {
		return q.incomplete(unchecked)
	}
	return nil
}

// reconcileFile checks one file that overlaps [Begin, End) for missing entries, erases any entries past End, and
// restores the file's size. A file without checksums keeps its size until it is written to.
func (f *files) reconcileFile(q *Queue, key fileKey, p *probe, log *slog.Logger) error {
	path := key.path(f.dir)
	if err := p.open(path); err != nil {
		return err
	}
	defer p.close()
	first := key.number * FileEntries
	if from, to := max(q.begin.Load(), first), min(q.recoveredFrom, first+FileEntries); from < to {
		index, missing, err := p.firstMissing(int64(from-first), int64(to-first))
		if err != nil {
			log.Warn("index file can't be read; its entries count as missing", "path", path, "error", err)
		}
		if missing {
			return q.incomplete(first + uint64(index))
		}
	}
	// The previous process may have created or repaired the file, and crashed before it flushed it and its name.
	f.markUnsynced(q, key)
	end := int64(min(q.end.Load()-first, FileEntries))
	pastEnd, err := p.hasDataFrom(end)
	if err != nil {
		return err
	}
	if pastEnd {
		log.Info("truncated an index file that extends past the end of its queue",
			"path", path, "bytes", end*EntryBytes)
		if err := f.eraseFrom(q, p, first+uint64(end)); err != nil {
			return err
		}
		// The newest snapshot relies on checksums that were durable until the truncation.
		if err := f.flushOnly(map[fileKey]*Queue{key: q}, nil); err != nil {
			log.Warn("cannot flush a truncated index file: after a power cut, the index may have to be rebuilt", "error", err)
		}
		return nil
	}
	if p.size == indexsum.FileBytes || p.size == FileBytes {
		return nil
	}
	return os.Truncate(path, indexsum.FileBytes)
}

// eraseFrom zeroes the entries of q from the offset end on in the file that p has open. It truncates the file, which
// needs no disk space, and then writes back the checksums of the remaining entries. If a crash or a full disk prevents
// that, the next recovery finds them missing.
func (f *files) eraseFrom(q *Queue, p *probe, end uint64) error {
	from := max(q.begin.Load(), end-end%FileEntries)
	sums := make([]byte, (end-from)*indexsum.Bytes)
	if err := p.readAt(sums, indexsum.At(from)); readfault.IsMedium(err) {
		clear(sums)
	} else if err != nil {
		return err
	}
	if err := os.Truncate(p.path, int64(end%FileEntries)*EntryBytes); err != nil {
		return err
	}
	file, err := f.open(p.path, indexsum.FileBytes)
	if err != nil {
		return err
	}
	if _, err = file.WriteAt(sums, indexsum.At(from)); mmaplog.IsShortage(err) {
		f.replacing.Lock()
		f.keepDigests(q, from, sums)
		f.replacing.Unlock()
		err = nil
	}
	return errors.Join(err, file.Close())
}

// removeTopic removes the files of all queues of a topic.
func (f *files) removeTopic(topic uint32) error {
	dir := topicDir(f.dir, topic)
	queues, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, name := range queues {
		if queue, ok := parseNumber(name.Name(), 16); ok {
			err = errors.Join(err, f.removeQueue(topic, uint16(queue)))
		}
	}
	os.Remove(dir) // fails if the directory is not empty
	return err
}

// removeQueue removes the index files of a queue, and its directory if nothing else is in it.
func (f *files) removeQueue(topic uint32, queue uint16) error {
	dir := queueDir(f.dir, topic, queue)
	names, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if first, ok := parseFile(name.Name()); ok {
			key := fileKey{topic, queue, first / FileEntries}
			f.closeStore(key)
			err = errors.Join(err, f.unlink(key))
		}
	}
	os.Remove(dir)
	return err
}
