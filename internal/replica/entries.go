package replica

import (
	"errors"
	"fmt"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
)

const (
	cachedEntries = 8192
	// A message has at most so many entries and, unless it has only one, so many bytes of records.
	messageEntries = 256
	messageBytes   = 1 << 20
)

// errDamagedEntry is the error of an ENTRY record that is still in the log but cannot be read.
var errDamagedEntry = errors.New("a Raft entry is damaged")

// entry is an ENTRY record. Index 0 stands for the log before the cluster's first entry.
type entry struct {
	codec.Entry
	term     uint64
	position uint64
	wallMs   int64 // the delay clock at its last record
}

// end returns the position after the entry.
func (e entry) end() uint64 {
	if e.Index == 0 {
		return e.Begin
	}
	return e.position + codec.EntryBytes
}

// changesMembers reports whether the entry has a MEMBERS record.
func (e entry) changesMembers() bool { return e.Members >= e.Begin }

// raftType returns the entry's type for the library.
func (e entry) raftType() *pb.EntryType {
	if e.changesMembers() {
		return pb.EntryConfChange.Enum()
	}
	return nil
}

// parseEntry decodes and checks an ENTRY record.
func parseEntry(raw []byte) (entry, error) {
	h, _, payload, err := codec.ReadRecord(raw)
	e := entry{term: h.Term, position: h.Position, wallMs: h.WallMs}
	switch {
	case err != nil:
		return e, err
	case h.Type != codec.TypeEntry:
		return e, fmt.Errorf("the record at position %d has type %d instead of ENTRY", h.Position, h.Type)
	}
	err = e.Decode(payload)
	return e, err
}

// entryLog presents the broker's log as the Raft log. The entries that it gives to the library carry no records. It
// finds an entry by following the links in later ENTRY records, which takes O(log² n) reads, or about one read for each
// entry of a sequence. Only the Raft loop uses it.
type entryLog struct {
	log      *mmaplog.Log
	base     uint64 // where the first entry begins
	onDamage func(position uint64)
	last     entry
	cache    *simplelru.LRU[uint64, entry]

	hardState *pb.HardState
	confState *pb.ConfState
}

// openEntryLog starts from the ENTRY record at lastEntry. There is no entry if that position lies before base.
func openEntryLog(log *mmaplog.Log, base, lastEntry uint64, onDamage func(uint64)) (l *entryLog, err error) {
	l = &entryLog{log: log, base: base, onDamage: onDamage, last: entry{Entry: codec.Entry{Begin: base}}}
	if l.cache, err = simplelru.NewLRU[uint64, entry](cachedEntries, nil); err == nil && lastEntry >= base {
		l.last, err = l.read(lastEntry)
	}
	return l, err
}

// knownCommit returns an index that is certainly committed: the last entry names one, and a snapshot is published only
// when the records before it are committed.
func (l *entryLog) knownCommit(snapshot uint64) uint64 {
	commit := l.last.Commit
	for commit < l.last.Index {
		if next, err := l.get(commit + 1); err == nil && next.Begin >= snapshot {
			break
		}
		commit++
	}
	return commit
}

func (l *entryLog) read(position uint64) (entry, error) {
	if position < l.log.First() {
		return entry{}, mmaplog.ErrRemoved
	}
	var raw [codec.EntryBytes]byte
	if err := l.log.ReadAt(raw[:], position); err != nil {
		return entry{}, err
	}
	return parseEntry(raw[:])
}

// get returns an entry up to the last one. The error is raft.ErrCompacted if it was deleted, or errDamagedEntry.
func (l *entryLog) get(index uint64) (entry, error) {
	switch {
	case index == 0:
		return entry{Entry: codec.Entry{Begin: l.base}}, nil
	case index == l.last.Index:
		return l.last, nil
	case index > l.last.Index:
		return entry{}, raft.ErrUnavailable
	}
	if e, ok := l.cache.Get(index); ok {
		return e, nil
	}
	// The next entry links to this one, and so does each whose index has one more bit, below the lowest of this index.
	step := max(index&-index/2, 1)
	for index+step > l.last.Index {
		step /= 2
	}
	later, err := l.get(index + step)
	if err == nil && step > 1 && later.Skip == 0 { // its author had deleted this entry, or could not read it
		step = 1
		later, err = l.get(index + step)
	}
	if err != nil {
		return entry{}, err
	}
	position := later.Skip
	if step == 1 {
		position = later.Begin - codec.EntryBytes
	}
	e, err := l.read(position)
	if errors.Is(err, mmaplog.ErrRemoved) {
		return entry{}, raft.ErrCompacted
	} else if err != nil || e.Index != index {
		l.onDamage(position)
		return entry{}, errDamagedEntry
	}
	l.cache.Add(index, e)
	return e, nil
}

// next returns the payload of the ENTRY record that follows the last one.
func (l *entryLog) next(commit uint64) codec.Entry {
	index := l.last.Index + 1
	skip, _ := l.get(index & (index - 1)) // position 0 if it was deleted or is damaged
	return codec.Entry{
		Index: index, Begin: l.last.end(), Skip: skip.position, Commit: min(commit, l.last.Index), Members: l.last.Members,
	}
}

// add notes that an entry was appended.
func (l *entryLog) add(e entry) {
	l.cache.Add(l.last.Index, l.last)
	l.last = e
}

// InitialState implements raft.Storage.
func (l *entryLog) InitialState() (*pb.HardState, *pb.ConfState, error) {
	return l.hardState, l.confState, nil
}

// Entries implements raft.Storage.
func (l *entryLog) Entries(lo, hi, _ uint64) ([]*pb.Entry, error) {
	var list []*pb.Entry
	var begin uint64
	for index := lo; index < min(hi, lo+messageEntries); index++ {
		e, err := l.get(index)
		if err != nil {
			return nil, forLibrary(err)
		}
		if index == lo {
			begin = e.Begin
		} else if e.end()-begin > messageBytes {
			break
		}
		list = append(list, &pb.Entry{Index: &e.Index, Term: &e.term, Type: e.raftType()})
	}
	return list, nil
}

// Term implements raft.Storage.
func (l *entryLog) Term(index uint64) (uint64, error) {
	e, err := l.get(index)
	return e.term, forLibrary(err)
}

// forLibrary hides damage from the library, which panics on errors that it does not know.
func forLibrary(err error) error {
	if err == errDamagedEntry {
		return raft.ErrCompacted
	}
	return err
}

// LastIndex implements raft.Storage.
func (l *entryLog) LastIndex() (uint64, error) { return l.last.Index, nil }

// FirstIndex implements raft.Storage. Entries and Term report which entries were deleted.
func (l *entryLog) FirstIndex() (uint64, error) { return 1, nil }

// Snapshot implements raft.Storage. A follower that is too far behind joins again with a copy instead.
func (l *entryLog) Snapshot() (*pb.Snapshot, error) {
	return nil, raft.ErrSnapshotTemporarilyUnavailable
}
