package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/mmaplog"
)

// A copy consists of another node's newest snapshot and its segment files up to a committed entry. Any member can serve
// one, because it has only committed data. The source keeps nothing for the copy: if it deletes a file meanwhile, the
// copy continues with a new manifest that does not need that file.

const (
	copyChunkBytes = 1 << 20
	// copyTries is how often a chunk is asked for before the copy looks for a source again.
	copyTries = 3
)

// manifest says what a node has to copy.
type manifest struct {
	First         uint64 `json:"first"` // position of the oldest segment file
	End           uint64 `json:"end"`   // of a committed entry
	Index         uint64 `json:"index"` // of that entry
	Term          uint64 `json:"term"`  // of that entry
	Snapshot      uint64 `json:"snapshot"`
	SnapshotBytes int64  `json:"snapshot_bytes"`

	Base       uint64     `json:"base"`
	Members    membership `json:"members"`
	ReceiptKey []byte     `json:"receipt_key"`

	// These describe the source: its term, the leader that it knows, and its last entry.
	SourceTerm uint64 `json:"source_term"`
	Leader     string `json:"leader"`
	LastIndex  uint64 `json:"last_index"`
	// ClockMs is a lower bound of the cluster's delay clock, or 0 if the source knows none.
	ClockMs int64 `json:"clock_ms,omitempty"`
}

// manifestFor describes a copy for the member that asks. It returns nil if this node cannot provide one now.
func (n *instance) manifestFor(request *note) *manifest {
	stable, err := n.entries.get(n.stableIndex)
	_, isMember := n.members.withID(request.From)
	if !isMember || err != nil || stable.Index < max(n.members.Index, 1) {
		return nil
	}
	m := &manifest{
		First: n.entries.log.First() - mmaplog.FirstPosition, End: stable.end(), Index: stable.Index, Term: stable.term,
		Base: n.entries.base, Members: n.members, ReceiptKey: n.store.ReceiptKey(),
		SourceTerm: n.vote[0], Leader: n.nameOf(n.following.leader), LastIndex: n.entries.last.Index,
	}
	if m.Snapshot, m.SnapshotBytes = n.store.NewestSnapshot(); m.Snapshot == 0 && m.First > 0 {
		return nil
	}
	if ahead, ok := n.machineAheadMs(); ok {
		m.ClockMs = n.r.clock.Wall().UnixMilli() - ahead - clockMarginMs
	} else if n.agreeOnClock(); n.wallAheadMs != nil && n.r.agreed.isAgreed() {
		ahead, _ = n.WallAheadMs()
		m.ClockMs = n.r.agreed.Wall().UnixMilli() - ahead
	}
	return m
}

// readForCopy returns a part of a segment or of a snapshot, or nil. A lost sector of a segment reads as zeros.
func (n *instance) readForCopy(request *note) []byte {
	if request.Bytes <= 0 || request.Bytes > copyChunkBytes || request.Offset < 0 {
		return nil
	}
	data := make([]byte, request.Bytes)
	if request.Kind == noteSegment {
		if request.Position+uint64(len(data)) > n.Stable() || n.entries.log.Salvage(data, request.Position) != nil {
			return nil
		}
		return data
	}
	f, err := n.r.snapshots().OpenFile(request.Position)
	if err != nil {
		return nil
	}
	defer f.Close()
	if got, err := f.ReadAt(data, request.Offset); got < len(data) {
		if readfault.IsMedium(err) {
			n.store.CheckSnapshots()
		}
		return nil
	}
	return data
}

func (r *Replica) snapshots() *snapshot.Store {
	return snapshot.NewStore(r.dir.fs, filepath.Join(r.dataDir, "snapshots"))
}

// copier is one attempt to copy the data of a source.
type copier struct {
	*Replica
	source
	ctx          context.Context
	segmentBytes uint64
}

// run replaces the node's data. The manifest must reach floor, which is stored in case the copy is interrupted.
func (c *copier) run(floor uint64) error {
	c.logger.Info("copying the data of another node", "from", c.from.name, "bytes", c.End-c.First)
	if err := c.removeFormerData(floor); err != nil {
		return err
	}
	// Segments of an earlier attempt stay, even from another source. The snapshot, however, names the checksum of a
	// record, and checksums differ between nodes. The last segment is incomplete.
	var lasting, passing []uint64
	keep := map[string]bool{}
	for base := c.First; base < c.End; base += c.segmentBytes {
		if base+c.segmentBytes > c.End || base < c.Snapshot && c.Snapshot <= base+2*c.segmentBytes {
			passing = append(passing, base)
		} else {
			lasting, keep[mmaplog.SegmentPath(c.dataDir, base)] = append(lasting, base), true
		}
	}
	earlierEnd := c.dir.load().CopyEnd
	delete(keep, mmaplog.SegmentPath(c.dataDir, earlierEnd-earlierEnd%c.segmentBytes))
	if err := c.removeExcept(keep); err != nil {
		return err
	}
	if err := c.dir.update(func(s *state) { s.CopyEnd = c.End }); err != nil {
		return err
	}
	if c.Snapshot != 0 {
		request := note{Kind: noteSnapshot, Position: c.Snapshot}
		if err := c.copyFile(c.snapshots().Path(c.Snapshot), c.SnapshotBytes, c.SnapshotBytes, request); err != nil {
			return err
		}
	}
	slices.Reverse(lasting) // the source deletes the oldest segments first, which then need not be copied
	for _, base := range append(lasting, passing...) {
		request := note{Kind: noteSegment, Position: base}
		used := int64(min(c.segmentBytes, c.End-base))
		if err := c.copyFile(mmaplog.SegmentPath(c.dataDir, base), int64(c.segmentBytes), used, request); err != nil {
			return err
		}
	}
	if err := c.verify(); err != nil {
		return err
	}
	return c.dir.update(func(s *state) {
		if term := max(c.Term, c.SourceTerm); term > s.Term {
			s.Term, s.Vote = term, 0
		}
		if c.ClockMs != 0 { // the node may be elected before it has followed a leader
			s.WallAheadMs = new(c.answeredMs - c.ClockMs)
		}
		s.Phase, s.Former, s.Floor, s.CopyEnd, s.Flushed = "", 0, 0, 0, c.End
		s.Base, s.Members, s.ReceiptKey = c.Base, c.Members, c.ReceiptKey
	})
}

// removeFormerData deletes what the node had before its copy began. The phases keep a partial deletion from being
// opened, and keep former segments from being taken for copied ones.
func (c *copier) removeFormerData(floor uint64) error {
	switch c.dir.load().Phase {
	case phaseCopying:
		return nil
	case "":
		if err := c.dir.update(func(s *state) { s.Phase, s.Floor = phaseJoining, floor }); err != nil {
			return err
		}
	}
	c.damaged.Store(false)
	if err := c.removeExcept(nil); err != nil {
		return err
	}
	return c.dir.update(func(s *state) { s.Phase, s.Cut, s.Flushed, s.Members = phaseCopying, 0, 0, c.Members })
}

// removeExcept deletes the log, the snapshots and the indexes, except for some files.
func (c *copier) removeExcept(keep map[string]bool) error {
	// The flushes below make this removal durable. A former index could have valid entries of records that were cut.
	if err := os.RemoveAll(filepath.Join(c.dataDir, "queues")); err != nil {
		return err
	}
	disk := c.dir.fs
	for _, sub := range []string{"snapshots", "delay", "log"} {
		dir := filepath.Join(c.dataDir, sub)
		names, err := disk.ReadDir(dir)
		if errors.Is(err, fs.ErrNotExist) {
			err = disk.MkdirAll(dir)
		}
		for _, name := range names {
			if path := filepath.Join(dir, name); !keep[path] && !strings.Contains(name, ".aside-") {
				err = errors.Join(err, disk.Remove(path))
			}
		}
		if err = errors.Join(err, disk.SyncDir(dir), disk.SyncDir(c.dataDir)); err != nil {
			return err
		}
	}
	return nil
}

// copyFile creates a file of size bytes and copies its first used bytes, unless it exists.
func (c *copier) copyFile(path string, size, used int64, request note) error {
	disk := c.dir.fs
	if f, err := disk.OpenFile(path, os.O_RDONLY, 0); err == nil {
		return f.Close()
	}
	f, err := disk.OpenFile(path+".tmp", os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	err = f.Allocate(0, size)
	for at := int64(0); at < used && err == nil; at += copyChunkBytes {
		chunk := request
		if chunk.Bytes = int(min(copyChunkBytes, used-at)); chunk.Kind == noteSegment {
			chunk.Position += uint64(at)
		} else {
			chunk.Offset = at
		}
		var data []byte
		if data, err = c.read(chunk); err == nil {
			_, err = f.WriteAt(data, at)
		}
	}
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := disk.Rename(path+".tmp", path); err != nil {
		return err
	}
	return disk.SyncDir(filepath.Dir(path))
}

func (c *copier) read(request note) (data []byte, err error) {
	for range copyTries {
		var answer *note
		if answer, err = c.ask(c.ctx, c.from, request); err == nil {
			if len(answer.data) != request.Bytes {
				return nil, fmt.Errorf("the node no longer has the %s at position %d", request.Kind, request.Position)
			}
			return answer.data, nil
		}
	}
	return nil, err
}

// verify checks the snapshot and every record of the copy. It tells the source about damage, so that the source repairs
// itself, and deletes a segment that is not whole, so that it is copied again.
func (c *copier) verify() error {
	var replayFrom uint64 // the record before the snapshot
	if c.Snapshot != 0 {
		head, err := c.snapshots().Read(c.Snapshot, func(codec.RowKind, []byte) error { return nil })
		replayFrom = head.LastPosition
		if d, damaged := errors.AsType[*snapshot.DamagedError](err); damaged {
			_, _ = c.ask(c.ctx, c.from, note{Kind: noteSuspect})
			return fmt.Errorf("the snapshot that node %s has sent is damaged at byte %d: %s", c.from.name, d.Offset, d.What)
		} else if err != nil {
			return err
		}
	}
	log, err := mmaplog.OpenReader(c.dir.fs, c.dataDir)
	if err != nil {
		return err
	}
	defer log.Close()
	for from := uint64(0); from < c.End; {
		tail, err := log.Scan(from, func(mmaplog.Record) error { return c.ctx.Err() })
		if err != nil || tail.End == c.End {
			return err
		}
		// No start reads the records below replayFrom. If the source cannot restore one, it must not keep this node
		// out, which will restore the record as the source would, should it ever be needed. After later damage, the
		// source takes a new snapshot.
		_, _ = c.ask(c.ctx, c.from, note{Kind: noteRestore, Position: tail.End})
		if tail.End >= replayFrom || !c.sourceLacks(tail.End) {
			return errors.Join(fmt.Errorf("the record that node %s has sent for position %d is damaged", c.from.name, tail.End),
				c.dir.fs.Remove(log.SegmentPath(tail.End)))
		}
		c.logger.Warn("the copy has a damaged record that its source cannot restore", "from", c.from.name, "position", tail.End)
		from = min(tail.End-tail.End%c.segmentBytes+c.segmentBytes+mmaplog.FirstPosition, replayFrom)
	}
	return nil
}

// sourceLacks reports whether the source says that its own record at a position is damaged.
func (c *copier) sourceLacks(position uint64) bool {
	answer, err := c.ask(c.ctx, c.from, note{Kind: noteRecord, Position: position})
	return err == nil && answer.Damaged
}
