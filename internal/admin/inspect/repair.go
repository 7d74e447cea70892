package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/durable"
	"github.com/leasemq/leasemq/mmaplog"
)

// Plan describes what Repair would do to a log that prevents a broker from starting.
type Plan struct {
	Dir    string   `json:"dir"`
	Needed bool     `json:"needed"` // false if there is nothing to repair
	At     uint64   `json:"at"`     // position of the cut; everything from here on leaves the log
	Damage *Finding `json:"damage"` // the reason for the cut; nil if the caller chose the position

	// Headings lists the segment files in which only the header is damaged. If a plan without a given position lists
	// any, Repair only rewrites those headers, and At and the fields below have no meaning. Plan again afterwards to
	// find out whether the log must also be cut.
	Headings []string `json:"headings"`

	Moves   []Move `json:"moves"`
	Records int    `json:"records"` // number of valid records that leave the log
	Bytes   int64  `json:"bytes"`
	// Messages is the number of new messages in those records. A block has several.
	Messages int `json:"messages"`
	// Promise is the highest position below which the log was durable, according to a record that leaves the log or a
	// snapshot beyond At. It is 0 if none of them shows that anything beyond At was durable.
	Promise uint64 `json:"promise"`

	Snapshots []string `json:"snapshots"` // snapshots that are set aside because they are beyond At
	Replay    uint64   `json:"replay"`    // where the next start replays from: a snapshot, or the log's beginning
	// Uncovered means that the beginning of the log was deleted, and that no valid snapshot at or below At covers it. A
	// broker could not start after the cut.
	Uncovered bool `json:"uncovered"`
	// Missing means that the state needs the log from position Need on, but the segment with that position is gone and
	// the log begins at First. A broker could not start in this case either.
	Missing bool   `json:"missing"`
	Need    uint64 `json:"need"`
	First   uint64 `json:"first"`

	beyond []uint64
}

// Move describes one segment file that is either moved aside entirely, or copied aside and then cut.
type Move struct {
	Segment string `json:"segment"`
	Copied  bool   `json:"copied"` // the file stays in the log with its data below From
	From    uint64 `json:"from"`   // position of the first byte that leaves the log
	Records int    `json:"records"`
	Bytes   int64  `json:"bytes"`
}

// Done describes what Repair did. After an error, it describes the steps that were completed.
type Done struct {
	Moved     []Moved  `json:"moved"`
	Records   int      `json:"records"` // number of valid records that were moved
	Bytes     int64    `json:"bytes"`
	Snapshots []string `json:"snapshots"` // new names of the snapshots that were set aside
	Headings  []string `json:"headings"`  // files that preserve the old contents of the rewritten headers
}

// Moved is a Move that was carried out.
type Moved struct {
	Move
	Aside string `json:"aside"` // new path of the file, or the path of its copy
}

// cutter finds the position at which a log must be cut.
type cutter struct {
	ctx    context.Context
	r      *mmaplog.Reader
	usable []uint64          // positions of the snapshots that recovery could load, newest first
	needs  map[uint64]uint64 // for each usable snapshot, the first log position that its state needs
	damage *mmaplog.DamageError

	durable uint64 // position of the newest valid snapshot whose last record is missing from the log, or 0
}

// PlanRepair plans a repair without changing anything. If at is 0, it finds the position at which the log must be cut
// so that a broker can start. Otherwise it reports the consequences of a cut at that position.
//
// Recovery does not read the log below its snapshot, so damage there causes no cut. Verify reports such damage, and the
// affected messages cannot be delivered. PlanRepair returns an error if it cannot read the directory, or one that wraps
// ErrPosition if the log cannot be cut at the given position.
func PlanRepair(ctx context.Context, dir string, at uint64) (*Plan, error) {
	r, err := mmaplog.OpenReader(nil, dir)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	if err := r.Newer(); err != nil {
		return nil, err
	}
	store := storeOf(dir)
	list, err := listSnapshots(store)
	if err != nil {
		return nil, err
	}
	c := &cutter{ctx: ctx, r: r, needs: map[uint64]uint64{}}
	for _, position := range list {
		s, err := readSnapshot(store, position, uint64(r.SegmentBytes()), nil)
		var fit error
		if err == nil {
			fit = checkAnchor(r, &s.head)
		}
		_, unknown := errors.AsType[*mmaplog.RecordError](fit)
		switch {
		case err == nil && fit == nil:
			c.usable = append(c.usable, position)
			c.needs[position] = s.logStart
		case unknown:
			c.durable = max(c.durable, position)
		case err != nil && !isCorrupt(err) && !isGone(err):
			return nil, err
		}
	}
	p := &Plan{Dir: dir, At: at, Moves: []Move{}, Snapshots: []string{}, Headings: r.Headings()}
	if at == 0 && len(p.Headings) > 0 {
		p.Needed, p.First = true, r.First()
		return p, nil
	}
	if at == 0 {
		p.At, err = c.findCut()
		c.checkDurableEnd(p.At)
		if d := c.damage; d != nil {
			p.Needed, p.Damage = true, &Finding{What: d.What, File: d.File, Offset: d.Offset, Position: d.Position}
		}
	} else {
		err = c.checkCut(at)
		p.Needed = true
	}
	if err != nil {
		return nil, err
	}
	p.Replay = c.replayStart(p.At)
	p.First = r.First()
	p.Uncovered = r.First() > firstPosition && c.snapshotAt(p.At) == 0
	if p.Need, p.Missing, err = c.neededStart(p.At); err != nil {
		return nil, err
	}
	if !p.Needed {
		return p, nil
	}
	for _, position := range list {
		if position > p.At {
			p.beyond = append(p.beyond, position)
			p.Promise = max(p.Promise, position) // a snapshot is published only when the log below it is durable
			p.Snapshots = append(p.Snapshots, store.Path(position))
		}
	}
	return p, p.listMoves(r)
}

// snapshotAt returns the position of the newest usable snapshot at or below position, or 0 if there is none.
func (c *cutter) snapshotAt(position uint64) uint64 {
	for _, s := range c.usable {
		if s <= position {
			return s
		}
	}
	return 0
}

// neededStart returns the first log position that the state needs if the log ends at end. missing reports that the
// segment with that position no longer exists.
func (c *cutter) neededStart(end uint64) (need uint64, missing bool, err error) {
	snapshot := c.snapshotAt(end)
	if snapshot == 0 {
		return 0, false, nil
	}
	size := uint64(c.r.SegmentBytes())
	need = c.needs[snapshot]
	gone := func() bool { return c.r.First() > need-need%size+firstPosition }
	if !gone() {
		return need, false, nil
	}
	_, err = c.r.Scan(c.scanStart(snapshot), func(rec mmaplog.Record) error {
		if rec.Header.Position < snapshot || rec.Header.Type != codec.TypeRetain {
			return c.ctx.Err()
		}
		var retain codec.Retain
		if err := retain.Decode(rec.Payload); err != nil {
			return err
		}
		need = max(need, retain.LogStart)
		return nil
	})
	return need, err == nil && gone(), err
}

// replayStart returns the position at which recovery would start to replay a log that ends at end.
func (c *cutter) replayStart(end uint64) uint64 { return cmp.Or(c.snapshotAt(end), c.r.First()) }

// firstBadSegment returns the position of the first record of the first segment that is invalid or missing, and the
// damage. If all segments are intact, it returns the maximum uint64. Recovery checks all segment files, wherever its
// replay starts.
func (c *cutter) firstBadSegment() (uint64, *mmaplog.DamageError) {
	size := uint64(c.r.SegmentBytes())
	expected := c.r.First()
	for _, s := range c.r.Segments() {
		if s.Base%size != 0 {
			continue // a stray file, not part of the sequence of segments
		}
		if s.Problem != "" {
			return expected, &mmaplog.DamageError{File: s.Path, Position: expected, What: s.Problem}
		}
		expected = s.Base + firstPosition + size
	}
	return ^uint64(0), nil
}

// findCut returns the highest position at which the log can be cut so that recovery meets no damage. A cut may leave
// only an older snapshot, from which recovery must read more of the log. findCut therefore repeats its scan until it
// finds no further damage.
func (c *cutter) findCut() (at uint64, err error) {
	at, c.damage = c.firstBadSegment()
	for {
		from := c.replayStart(at)
		if from >= at {
			return at, nil // there is nothing to replay
		}
		tail, err := c.r.Scan(c.scanStart(from), func(mmaplog.Record) error { return c.ctx.Err() })
		switch {
		case err != nil:
			return 0, err
		case at == ^uint64(0) && tail.Damage == nil, tail.End >= at:
			return min(at, tail.End), nil
		}
		c.damage = cmp.Or(c.damage, tail.Damage)
		at = tail.End
	}
}

// checkDurableEnd sets c.damage if the log ends below a position that a snapshot shows to have been durable.
func (c *cutter) checkDurableEnd(end uint64) {
	if c.damage != nil || end >= c.durable {
		return
	}
	c.damage = &mmaplog.DamageError{
		File: c.r.SegmentPath(end), Offset: int64(end % uint64(c.r.SegmentBytes())), Position: end,
		Promise: c.durable, Snapshot: true, What: "the records stop",
	}
}

// scanStart returns a position from which a scan covers the records at and after from. If the segment of from has not
// been created yet, the result is in the previous segment.
func (c *cutter) scanStart(from uint64) uint64 {
	size := uint64(c.r.SegmentBytes())
	for _, s := range c.r.Segments() {
		if s.Base == from-from%size {
			return from
		}
	}
	return max(c.r.First(), from-min(from, size))
}

// ErrPosition is wrapped by the error that PlanRepair returns if the log cannot be cut at the requested position.
var ErrPosition = errors.New("the log cannot be cut")

// checkCut returns an error if the log cannot be cut at the given position.
func (c *cutter) checkCut(at uint64) error {
	if first := c.r.First(); at < first {
		return fmt.Errorf("%w at position %d: it begins at position %d", ErrPosition, at, first)
	}
	if cut, _ := c.firstBadSegment(); at > cut {
		return fmt.Errorf("%w at position %d: a segment before it is damaged or missing; cut it at position %d", ErrPosition, at, cut)
	}
	from := c.replayStart(at)
	if from == at {
		return nil
	}
	last, boundary := from, false
	tail, err := c.r.Scan(c.scanStart(from), func(r mmaplog.Record) error {
		if r.Header.Position >= at {
			boundary = boundary || r.Header.Position == at
			return errStopScan
		}
		last = r.Header.Position
		return c.ctx.Err()
	})
	switch {
	case errors.Is(err, errStopScan):
	case err != nil:
		return err
	case at > tail.End && tail.Damage != nil:
		return fmt.Errorf("%w at position %d: it is damaged before that, and would not open; cut it at position %d", ErrPosition, at, tail.End)
	case at > tail.End:
		return fmt.Errorf("%w at position %d: it ends at position %d", ErrPosition, at, tail.End)
	default:
		boundary = boundary || at == tail.End
	}
	if !boundary {
		return fmt.Errorf("%w at position %d: no record begins there; the one before begins at position %d", ErrPosition, at, last)
	}
	return nil
}

// listMoves fills in p.Moves, and counts the records that leave the log.
func (p *Plan) listMoves(r *mmaplog.Reader) error {
	size := uint64(r.SegmentBytes())
	whole := p.At%size == firstPosition
	for _, s := range r.Segments() {
		m := Move{Segment: s.Path, From: s.Base + firstPosition}
		stray := s.Base%size != 0
		switch {
		case stray:
			m.From = s.Base
		case p.At >= s.Base && p.At-s.Base < size && !whole:
			m.Copied, m.From = true, p.At
		case s.Base+firstPosition < p.At:
			continue
		case p.At == m.From && p.At == r.First() && s.Base > 0:
			m.Copied = true
		}
		p.Moves = append(p.Moves, m)
	}
	return r.ScanBehind(p.At, func(rec mmaplog.Record) error {
		p.Records++
		p.Messages += newMessagesIn(&rec)
		p.Bytes += int64(rec.Header.Length)
		if rec.Header.Synced > p.At {
			p.Promise = max(p.Promise, rec.Header.Synced)
		}
		for i := len(p.Moves) - 1; i >= 0; i-- {
			if m := &p.Moves[i]; m.From <= rec.Header.Position {
				m.Records++
				m.Bytes += int64(rec.Header.Length)
				break
			}
		}
		return nil
	})
}

// newMessagesIn returns how many messages a record stores for the first time.
func newMessagesIn(r *mmaplog.Record) int {
	switch r.Header.Type {
	case codec.TypeMessage, codec.TypeBlock:
		messages, _ := codec.ExpandedSize(r.Payload)
		return messages
	case codec.TypeDelayed:
		if p := codec.ParseDelayedPlace(r.Assigned); !p.IsCopy() {
			return 1
		}
	}
	return 0
}

// Repair carries out a plan. It either rewrites damaged headers, or cuts the log and then sets aside the snapshots
// beyond the cut. It deletes no data. It returns a *mmaplog.LockedError if a broker is using the directory. After an
// interruption or a failure, it is safe to plan and repair again.
func Repair(p *Plan) (Done, error) {
	var d Done
	if !p.Needed {
		return d, nil
	}
	if err := quorum.RefuseMember(mmaplog.OS, p.Dir); err != nil {
		return d, err
	}
	if err := p.Uncovers(); err != nil {
		return d, err
	}
	if len(p.Headings) > 0 {
		kept, err := mmaplog.RepairHeadings(nil, p.Dir)
		d.Headings = kept
		return d, err
	}
	report, err := mmaplog.RepairWith(nil, p.Dir, p.At, mmaplog.RepairHooks{
		Before: p.markCut, // first, so that an interrupted cut is marked too
		After:  func() error { return p.setSnapshotsAside(&d) },
	})
	d.Records, d.Bytes = report.Records, report.Bytes
	for _, m := range report.Moved {
		d.Moved = append(d.Moved, Moved{Move{m.Segment, m.Copied, m.From, m.Records, m.Bytes}, m.Aside})
	}
	return d, err
}

// markCut durably tells the next start that records may be missing from the end of the log.
func (p *Plan) markCut() error { return durable.EnsureFile(journal.CutFile(p.Dir)) }

// setSnapshotsAside renames the snapshots beyond the cut, and adds their new names to d.
func (p *Plan) setSnapshotsAside(d *Done) error {
	store := storeOf(p.Dir)
	for _, position := range p.beyond {
		name, err := store.SetAside(position)
		if isGone(err) {
			continue
		}
		if err != nil {
			return err
		}
		d.Snapshots = append(d.Snapshots, name)
	}
	return nil
}

// Uncovers returns the reason why a broker could not start after the repair, or nil if it could. Repair refuses a plan
// that has such a reason.
func (p *Plan) Uncovers() error {
	if p.Missing {
		return fmt.Errorf("the log begins at position %d, but messages from position %d on are still needed: a segment file is "+
			"missing, so a broker cannot start. Restore it from a backup", p.First, p.Need)
	}
	if !p.Uncovered {
		return nil
	}
	return fmt.Errorf("the beginning of the log was deleted, and there is no valid snapshot at or below position %d, "+
		"so a broker cannot start. Restore a snapshot from a backup", p.At)
}
