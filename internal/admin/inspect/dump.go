package inspect

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
)

// errStopScan is returned by a callback to end a scan early.
var errStopScan = errors.New("enough")

// Dump calls each for every record in a data directory that matches f, in log order. If f.Aside is set, the records of
// the files that were moved aside follow, file by file. If ended is true, tail describes the end of the log. ended is
// false if the scan stopped earlier because of f.Limit, f.To or f.Until.
//
// A block has no line of its own. Each member appears as the MESSAGE or COPY record that it would have alone.
//
// Dump takes the names of topics and groups from the newest valid snapshot and from the records that it reads. If there
// is no such snapshot, it also reads the part of the log that f skips, to learn the names.
func Dump(ctx context.Context, dir string, f *Filter, each func(*Line) error) (tail mmaplog.Tail, ended bool, err error) {
	r, err := mmaplog.OpenReader(nil, dir)
	if err != nil {
		return tail, false, err
	}
	defer r.Close()
	d := &dump{ctx: ctx, r: r, f: f, each: each}
	d.describer = describer{names: newNames(), body: f.Body, committed: map[queueOfSub]uint64{}}
	from, err := d.prepare(dir)
	if err != nil {
		return tail, false, err
	}
	tail, err = r.Scan(from, d.record)
	enough := errors.Is(err, errStopScan)
	if err != nil && !enough {
		return tail, false, err
	}
	if f.Aside && !d.full() {
		if err := d.dumpAside(dir); err != nil && !errors.Is(err, errStopScan) {
			return tail, false, err
		}
	}
	return tail, !enough, nil
}

type dump struct {
	describer
	ctx     context.Context
	r       *mmaplog.Reader
	f       *Filter
	each    func(*Line) error
	file    string // name of the moved-aside file being read, or "" for the log
	emitted int
	block   expansion
}

func (d *dump) full() bool { return d.f.Limit > 0 && d.emitted >= d.f.Limit }

// toWallTime converts the times in a record header from the delay clock to the wall clock. It uses the newest known
// difference between the two.
func (d *dump) toWallTime(h *codec.Header) {
	h.WallMs += d.aheadMs
	if h.BornMs != 0 {
		h.BornMs += d.aheadMs
	}
}

// learnClock scans the log from the given position for the newest difference between the wall clock and the delay
// clock.
func (d *dump) learnClock(from uint64) error {
	if _, err := d.r.ReadRecord(from); err != nil {
		return nil // the log has no record at that position
	}
	_, err := d.r.Scan(from, func(r mmaplog.Record) error {
		var x codec.WallClock
		if r.Header.Type == codec.TypeWallClock && x.Decode(r.Payload) == nil {
			d.aheadMs = x.AheadMs
		}
		return d.ctx.Err()
	})
	return err
}

// prepare loads the names and the clock difference, and returns the position at which the scan can start. That is the
// first record of a segment, and no earlier record can match the filter.
func (d *dump) prepare(dir string) (from uint64, err error) {
	first := d.r.First()
	from = first
	known, snapped, err := d.learnSnapshot(dir)
	if err == nil {
		err = d.learnClock(max(snapped, first))
	}
	if err != nil {
		return from, err
	}
	if max(d.aheadMs, -d.aheadMs) < time.Second.Milliseconds() {
		d.aheadMs = 0
	}
	size := uint64(d.r.SegmentBytes())
	startOf := func(p uint64) uint64 { return max(first, p-p%size+firstPosition) }
	if d.f.From > first {
		from = startOf(d.f.From)
	}
	if d.f.ID != nil {
		if _, birth := d.f.ID.Birth(); birth > from { // no record of the message can precede its original
			from = startOf(birth)
		}
	}
	if !d.f.Since.IsZero() {
		for _, s := range d.r.Segments() {
			p := s.Base + firstPosition
			if s.Problem != "" || p <= from {
				continue
			}
			if rec, err := d.r.ReadRecord(p); err != nil || rec.Header.WallMs+d.aheadMs >= d.f.Since.UnixMilli() {
				break
			}
			from = p
		}
	}
	if from != first {
		if _, err := d.r.ReadRecord(from); err != nil {
			from = first // past the end, or damaged; a full scan will report where
		}
	}
	if known || from == first {
		return from, nil
	}
	_, err = d.r.Scan(first, func(r mmaplog.Record) error {
		if r.Header.Position >= from {
			return errStopScan
		}
		if rec, err := d.state.decode(r.Header.Type, r.Payload); err == nil {
			d.names.learn(rec)
		}
		return d.ctx.Err()
	})
	if err != nil && !errors.Is(err, errStopScan) {
		return from, err
	}
	return from, nil
}

// learnSnapshot loads the names from the newest valid snapshot and returns its position. known is false if there is
// none.
func (d *dump) learnSnapshot(dir string) (known bool, at uint64, err error) {
	store := storeOf(dir)
	list, err := listSnapshots(store)
	for _, position := range list {
		n, ahead := newNames(), int64(0)
		_, err := readSnapshot(store, position, anySegmentBytes, func(r row) {
			n.learn(r)
			if clocks, ok := r.(*codec.WallClock); ok {
				ahead = clocks.AheadMs
			}
		})
		switch {
		case err == nil:
			d.names, d.aheadMs = n, ahead
			return true, position, nil
		case d.ctx.Err() != nil:
			return false, 0, d.ctx.Err()
		}
	}
	return false, 0, err
}

// record filters, describes and emits one record of the log or of a file that was moved aside.
func (d *dump) record(r mmaplog.Record) error {
	if err := d.ctx.Err(); err != nil {
		return err
	}
	h := &r.Header
	d.toWallTime(h)
	if d.file == "" && (d.f.To > 0 && h.Position >= d.f.To || !d.f.Until.IsZero() && h.WallMs >= d.f.Until.UnixMilli()) {
		return errStopScan // positions and times never decrease
	}
	rec, broken := d.state.decode(h.Type, r.Payload)
	if broken == nil {
		d.names.learn(rec)
		defer d.names.forget(rec)
	}
	if h.Type.IsBlock() {
		if broken = d.block.parse(&r); broken == nil {
			return d.members()
		}
	}
	if !d.f.matchesHeader(h) {
		return nil
	}
	if h.Type == codec.TypeMessage || h.Type == codec.TypeCopy {
		if p := codec.ParseMessagePlace(r.Assigned); !d.f.matchesPlace(&p, d.names) {
			return nil
		}
	}
	return d.emit(d.line(&r, rec, broken))
}

// emit passes the line that was described last to the caller, if it matches the rest of the filter.
func (d *dump) emit(l *Line) error {
	if !d.f.matchesLine(l, &d.touched, d.names) {
		return nil
	}
	l.File = d.file
	if err := d.each(l); err != nil {
		return err
	}
	if d.emitted++; d.full() {
		return errStopScan
	}
	return nil
}

// dumpAside dumps the files that were moved aside. It omits records that are also in the log, because a segment that
// was cut was first copied in full.
func (d *dump) dumpAside(dir string) error {
	files, err := asideSegments(dir)
	if err != nil {
		return err
	}
	for _, f := range files {
		d.file = f.name
		err := f.search(func(r mmaplog.Record) error {
			if there, err := d.r.ReadRecord(r.Header.Position); err == nil && there.Header.CRC == r.Header.CRC {
				return nil
			}
			return d.record(r)
		})
		if err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
	}
	return nil
}
