package standby

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/internal/system/durable"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// An open engine finds and repairs damage as the node of a cluster does, with the source as its only peer (quorum.go).
// This file repeats the repairs that have failed, and replaces the files that keep the engine from opening.

const (
	// checkInterval is how long a deleted file goes unnoticed.
	checkInterval = time.Second
	// repairInterval is the time between two attempts to repair the same damage.
	repairInterval = 5 * time.Second
	// readTimeout bounds one read of the source's log, including the wait for a connection.
	readTimeout = 30 * time.Second
	// readBytes is the size of such a read, which even a slow link finishes in time.
	readBytes = 1 << 20
)

// readSource returns bytes of one of the source's segment files. They end early where its durable log does. The error
// wraps mmaplog.ErrNoGoodCopy if the source has deleted the segment.
func (s *Standby) readSource(ctx context.Context, position uint64, n int) (data []byte, err error) {
	if last := *s.anchor.Load(); last.Position != 0 {
		b, err := s.readPiece(ctx, last.Position, codec.HeaderBytes)
		if err != nil {
			return nil, err
		}
		if len(b) < codec.HeaderBytes || (Anchor{codec.ParseHeader(b).Position, codec.ParseHeader(b).Epoch}) != last {
			return nil, fmt.Errorf("the source lacks the standby's record at position %d, so it has another log", last.Position)
		}
	}
	for len(data) < n {
		want := min(n-len(data), readBytes)
		piece, err := s.readPiece(ctx, position+uint64(len(data)), want)
		if data = append(data, piece...); err != nil || len(piece) < want {
			return data, err
		}
	}
	return data, nil
}

func (s *Standby) readPiece(ctx context.Context, position uint64, n int) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	c, err := s.connect(ctx)
	if err != nil {
		return nil, err
	}
	var a protocol.ReadLogAnswer
	switch err := roundTrip(ctx, c, protocol.OpReadLog, &protocol.ReadLogRequest{Position: position, Length: uint32(n)}, &a); {
	case err != nil:
		return nil, err
	case a.Identity != s.identity:
		return nil, fmt.Errorf("the broker at %s is %s, but %s has a copy of %s", s.Source, a.Identity, s.dir, s.identity)
	case position+mmaplog.FirstPosition < a.First:
		return nil, fmt.Errorf("%w: the source has deleted its log at position %d", mmaplog.ErrNoGoodCopy, position)
	}
	return a.Data, nil
}

// readRecord returns the source's copy of a record. The error wraps mmaplog.ErrNoGoodCopy if that is damaged or
// deleted.
func (s *Standby) readRecord(ctx context.Context, position uint64) ([]byte, error) {
	raw, err := s.readSource(ctx, position, codec.HeaderBytes)
	if err == nil && len(raw) == codec.HeaderBytes {
		raw, err = s.readSource(ctx, position, int(min(codec.ParseHeader(raw).Length, mmaplog.MaxRecordBytes)))
	}
	if err != nil {
		return nil, err
	}
	if h, _, _, err := codec.ReadRecord(raw); err != nil || h.Position != position {
		return nil, mmaplog.ErrNoGoodCopy
	}
	return raw, nil
}

// repairWhileOpen looks for deleted files, and repairs the known damage, until ctx ends.
func (f *follower) repairWhileOpen(ctx context.Context) {
	key, _ := os.ReadFile(keyPath(f.dir)) // the engine has just verified it
	var triedAt time.Time
	var lastErr string
	for ok := true; ok; ok = sleep(ctx, checkInterval) == nil {
		missing, err := f.log.MissingSegments()
		for _, base := range missing {
			f.damage.add(base)
		}
		if now, _ := os.ReadFile(keyPath(f.dir)); len(key) > 0 && !bytes.Equal(now, key) {
			err = errors.Join(err, durable.WriteFile(keyPath(f.dir), key))
		}
		if position, _ := f.store.NewestSnapshot(); position != 0 && snapshotsOf(f.dir).Size(position) == 0 {
			f.store.CheckSnapshots()
		}
		if places := f.damage.positions(); len(places) > 0 && time.Since(triedAt) >= repairInterval {
			err, triedAt = errors.Join(err, f.repairSegments(places, missing)), time.Now()
		}
		if err != nil && err.Error() != lastErr && ctx.Err() == nil {
			lastErr = err.Error()
			f.logger.Error("the copy is damaged, and the standby keeps trying to repair it", "error", err)
		}
	}
}

// repairSegments repairs the segments of some positions. The engine itself writes the missing ones again.
func (f *follower) repairSegments(places, missing []uint64) error {
	size := uint64(f.log.Recovery().SegmentBytes)
	for i := range places {
		places[i] -= places[i] % size
	}
	slices.Sort(places)
	for _, base := range slices.Compact(places) {
		if slices.Contains(missing, base) {
			continue
		}
		if err := f.repairSegment(base); err != nil && !errors.Is(err, mmaplog.ErrRemoved) {
			return err
		}
		f.damage.remove(base, base+size)
	}
	return nil
}

// repairSegment returns nil if the segment has no damaged record of which the source has a good copy.
func (f *follower) repairSegment(base uint64) error {
	var repaired uint64
	end := f.log.Synced()
	for from := base + mmaplog.FirstPosition; from < min(end, f.log.SegmentEnd(base)); {
		err := f.log.CheckSegment(mmaplog.OS, from, end, func(mmaplog.Record) {})
		bad, damaged := errors.AsType[*mmaplog.RecordError](err)
		if !damaged || bad.Offset > 0 && bad.Position == repaired { // the disk has not kept the repair
			return err
		}
		switch err = f.log.Rewrite(bad.Position); {
		case bad.Offset == 0: // the header, which is checked last
			return err
		case errors.Is(err, mmaplog.ErrNoGoodCopy):
			from, err = f.log.NextRecord(mmaplog.OS, bad.Position, end)
		default:
			from, repaired = bad.Position, bad.Position
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// open opens the engine. If damage prevents that, it waits for the source and replaces the damaged files.
func (s *Standby) open(ctx context.Context, q *alone) (*broker.Engine, error) {
	o := s.Engine
	o.Internal.Quorum = q
	for replaced := map[string]bool{}; ; {
		engine, failure := broker.Open(o)
		if _, locked := errors.AsType[*mmaplog.LockedError](failure); failure == nil || locked {
			s.damage.setClosed(false)
			return engine, failure
		}
		before := len(replaced)
		if err := s.repairWhileClosed(ctx, replaced); err != nil {
			return nil, fmt.Errorf("the copy in %s is damaged, and cannot be repaired: %w. Check this machine's disk, and "+
				"start a standby in an empty directory", s.dir, err)
		} else if len(replaced) == before {
			return nil, failure
		}
	}
}

// repairWhileClosed replaces the files that keep the engine from opening, unless they are among those already replaced.
func (s *Standby) repairWhileClosed(ctx context.Context, replaced map[string]bool) error {
	lock, err := lockDirectory(s.dir)
	if err != nil {
		return nil // the caller reports why the engine has not opened
	}
	defer lock.Close()
	found, err := examine(ctx, s.dir, &s.mark, 0)
	if err != nil {
		return ctx.Err()
	}
	before, unrepaired := len(replaced), error(nil)
	for _, f := range found.Faults {
		s.damage.setClosed(true)
		if replaced[f.File] || !f.isInLog && f.File != keyPath(s.dir) {
			if f.PreventsStart {
				unrepaired = fmt.Errorf("%s: %s", f.File, f.What)
			}
			continue
		}
		s.logger.Error("the copy is damaged, and is being repaired from the source: check this machine's disk", "file", f.File, "why", f.What)
		if err := s.retry(ctx, func() error { return s.replace(ctx, f) }); err != nil {
			return fmt.Errorf("%s: %s; %w", f.File, f.What, err)
		}
		replaced[f.File] = true
	}
	if err := s.anchorSnapshots(replaced); err != nil || len(replaced) > before {
		return err
	}
	return unrepaired
}

// replace overwrites a damaged file with the source's.
func (s *Standby) replace(ctx context.Context, f Fault) error {
	if !f.isInLog {
		if _, err := s.readSource(ctx, s.mark.Last.Position, 1); err != nil { // it checks the identity
			return err
		}
		return backup.CopyKey(ctx, s.client, s.dir)
	}
	r, err := mmaplog.OpenReader(mmaplog.OS, s.dir)
	if err != nil {
		return err
	}
	size := uint64(r.SegmentBytes())
	if err := r.Close(); err != nil {
		return err
	}
	base := f.position - f.position%size
	data, err := s.readSource(ctx, base, int(size))
	if err != nil {
		return err
	} else if len(data) == 0 { // the source has not reached this segment, so it had no records
		if err := os.Remove(f.File); !errors.Is(err, os.ErrNotExist) {
			return err
		}
		return nil
	}
	if err := checkRecords(data, base); err != nil {
		return err
	}
	return durable.WriteFile(f.File, append(data, make([]byte, int(size)-len(data))...))
}

// checkRecords verifies the records of a segment file, so that the source's damage overwrites nothing.
func checkRecords(file []byte, base uint64) error {
	for at := mmaplog.FirstPosition; at < len(file); {
		h, _, _, err := codec.ReadRecord(file[at:])
		if err != nil || h.Position != base+uint64(at) {
			return fmt.Errorf("the source's log is damaged too, at position %d", base+uint64(at))
		} else if h.Type == codec.TypeSegmentEnd {
			break
		}
		at += codec.Padded(int(h.Length))
	}
	return nil
}

// anchorSnapshots makes the snapshots fit records that were replaced, and adds the changed ones to replaced. A snapshot
// names the checksum of its last record, and the source's copy of that record has another one.
func (s *Standby) anchorSnapshots(replaced map[string]bool) error {
	r, err := mmaplog.OpenReader(mmaplog.OS, s.dir)
	if err != nil {
		return fmt.Errorf("%s: %w", filepath.Join(s.dir, "log"), err)
	}
	defer r.Close()
	store := snapshotsOf(s.dir)
	list, _ := store.List() // examine has reported a failure
	for _, position := range list {
		head, _ := store.Head(position)
		last, err := r.ReadRecord(head.LastPosition)
		if h := last.Header; err != nil || h.CRC == head.LastCRC || h.Epoch != head.Epoch || h.LeaseMs != head.LeaseMs ||
			h.WallMs != head.WallMs || store.Verify(position) != nil {
			continue
		}
		head.LastCRC = last.Header.CRC
		if err := rewriteSnapshot(store, head); err != nil {
			return err
		}
		replaced[store.Path(position)] = true
	}
	return nil
}

func rewriteSnapshot(store *snapshot.Store, head snapshot.Head) error {
	w, err := store.Create(head)
	if err != nil {
		return err
	}
	if _, err = store.Read(head.Position, w.Row); err == nil {
		err = w.Finish()
	}
	if err != nil {
		return errors.Join(err, w.Abort())
	}
	return w.Publish()
}
