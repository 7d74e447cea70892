package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/snapshot"
)

// A node joins in three steps. Its reports make the leader add it as a learner. It then copies the leader's newest
// snapshot and segment files, up to a committed entry. Raft sends it the rest, and the leader promotes it.

const (
	copyChunkBytes = 1 << 20
	// copyTries is how often a chunk is asked for before the copy looks for the leader again.
	copyTries = 3
)

// manifest says what a joining node has to copy.
type manifest struct {
	First         uint64 `json:"first"` // position of the oldest segment file
	End           uint64 `json:"end"`   // of a committed entry
	Term          uint64 `json:"term"`  // of that entry
	Snapshot      uint64 `json:"snapshot"`
	SnapshotBytes int64  `json:"snapshot_bytes"`

	Base       uint64     `json:"base"`
	Members    membership `json:"members"`
	ReceiptKey []byte     `json:"receipt_key"`
}

// manifestFor keeps the log for a learner's copy and describes it. It returns nil if this node cannot provide one now.
func (n *instance) manifestFor(id uint64) *manifest {
	stable, err := n.entries.get(n.stableIndex)
	if x, _ := n.members.withID(id); n.lead == nil || !x.Learner || err != nil || stable.Index < n.members.Index {
		return nil
	}
	p := n.peers[id]
	m := &manifest{End: stable.end(), Term: stable.term, Base: n.entries.base, Members: n.members, ReceiptKey: n.store.ReceiptKey()}
	p.releaseCopy()
	p.copyHold, m.First = n.entries.log.Hold()
	if m.Snapshot, m.SnapshotBytes = n.store.NewestSnapshot(); m.Snapshot == 0 && m.First > 0 {
		return nil
	}
	return m
}

// readForCopy returns a part of a segment or of a snapshot, or nil.
func (n *instance) readForCopy(request *note) []byte {
	if request.Bytes <= 0 || request.Bytes > copyChunkBytes || request.Offset < 0 {
		return nil
	}
	data := make([]byte, request.Bytes)
	if request.Kind == noteSegment {
		if request.Position+uint64(len(data)) > n.Stable() || n.entries.log.ReadFile(data, request.Position) != nil {
			return nil
		}
		return data
	}
	f, err := n.r.snapshots().OpenFile(request.Position)
	if err != nil {
		return nil
	}
	defer f.Close()
	if got, _ := f.ReadAt(data, request.Offset); got < len(data) {
		return nil
	}
	return data
}

func (r *Replica) snapshots() *snapshot.Store {
	return snapshot.NewStore(r.dir.fs, filepath.Join(r.dataDir, "snapshots"))
}

// join returns when the node has a copy of the cluster's data, or when ctx ends.
func (r *Replica) join(ctx context.Context) {
	r.logger.Info("waiting for the leader to add this node and to send it a copy of the data")
	for ; ctx.Err() == nil; sleep(ctx, reportEvery) {
		for _, k := range r.links {
			answer, err := r.ask(ctx, k, note{Kind: noteManifest, From: r.dir.load().ID})
			if err != nil || answer.Manifest == nil {
				continue
			}
			c := copier{Replica: r, ctx: ctx, from: k, manifest: answer.Manifest, segmentBytes: uint64(r.Identity().SegmentBytes)}
			r.o.OnLeader(k.name, c.Term) // clients of this node are relayed during the copy
			err = c.run()
			r.o.OnLeader("", c.Term)
			if err == nil {
				return
			} else if ctx.Err() == nil {
				r.logger.Warn("the copy was interrupted, and will be continued", "from", k.name, "error", err)
				sleep(ctx, answerTime)
			}
		}
	}
}

// copier is one attempt to copy a leader's data.
type copier struct {
	*Replica
	*manifest
	ctx          context.Context
	from         *link
	segmentBytes uint64
}

func (c *copier) run() error {
	c.logger.Info("copying the leader's data", "from", c.from.name, "bytes", c.End-c.First)
	if c.dir.load().Phase == phaseJoining { // the manifest proves that the cluster no longer counts on the former data
		if err := c.removeExcept(nil); err != nil {
			return err
		}
		if err := c.dir.update(func(s *state) { s.Phase, s.Cut = phaseCopying, 0 }); err != nil {
			return err
		}
	}
	// Segments of an earlier attempt stay, even from another leader. The snapshot, however, names the checksum of a
	// record, and checksums differ between nodes.
	keep := map[string]bool{}
	for base := c.First; base+2*c.segmentBytes < c.Snapshot; base += c.segmentBytes {
		keep[mmaplog.SegmentPath(c.dataDir, base)] = true
	}
	if err := c.removeExcept(keep); err != nil {
		return err
	}
	if c.Snapshot != 0 {
		request := note{Kind: noteSnapshot, Position: c.Snapshot}
		if err := c.copyFile(c.snapshots().Path(c.Snapshot), c.SnapshotBytes, c.SnapshotBytes, request); err != nil {
			return err
		}
	}
	for base := c.First; base < c.End; base += c.segmentBytes {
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
		s.Phase, s.Former, s.Term, s.WallAheadMs = "", 0, c.Term, nil
		s.Base, s.Members, s.ReceiptKey = c.Base, c.Members, c.ReceiptKey
	})
}

// removeExcept deletes the log, the snapshots and the indexes, except for some files.
func (c *copier) removeExcept(keep map[string]bool) error {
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
	return os.RemoveAll(filepath.Join(c.dataDir, "queues"))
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

// verify checks every record of the copy. It deletes a segment that is not whole, so that it is copied again.
func (c *copier) verify() error {
	if c.Snapshot != 0 {
		if err := c.snapshots().Verify(c.Snapshot); err != nil {
			return err
		}
	}
	log, err := mmaplog.OpenReader(c.dir.fs, c.dataDir)
	if err != nil {
		return err
	}
	tail, err := log.Scan(0, func(mmaplog.Record) error { return c.ctx.Err() })
	if err = errors.Join(err, log.Close()); err != nil || tail.End == c.End {
		return err
	}
	_, _ = c.ask(c.ctx, c.from, note{Kind: noteRestore, Position: tail.End})
	return errors.Join(fmt.Errorf("the record at position %d is damaged", tail.End), c.dir.fs.Remove(log.SegmentPath(tail.End)))
}
