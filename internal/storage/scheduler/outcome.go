package scheduler

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// This file finds out what happened to messages that are no longer pending, which only the log records. Each FIRE
// record points to the previous one. For each second, the state keeps the range of FIRE records that contain messages
// due in it (delay.Table.Mark). The search therefore needs no scan and is unaffected by clock changes. It reads each
// FIRE record once for all of a request's messages that were due in the same second.

// maxFiresPerSecond limits the FIRE records that are read in a search for the messages of one second.
const maxFiresPerSecond = 8192

// reportEnded sets the results of the refs in open, whose messages were not found pending. Their handles must be sorted,
// and have the same kind and second.
func (f *finder) reportEnded(open []int) {
	if len(open) == 0 {
		return
	}
	open, complete := f.searchFires(open)
	for _, i := range open {
		f.results[i].Status = protocol.HandleNotFound
		// If retention has deleted the original record meanwhile, it may also have deleted the record of the delivery.
		_, born := codec.MessageID(f.refs[i].MessageID).Birth()
		if f.unread[i] {
			f.results[i].Status = protocol.Unreadable
		} else if f.existed[i] && complete && born >= f.s.j.Log().First() {
			f.results[i].Status = protocol.NotPending
		}
	}
}

// searchFires looks for the refs in open in the FIRE records of their second, newest first, and sets the results of
// those that it finds. It returns the others, and whether it read every record that could contain them.
func (f *finder) searchFires(open []int) (left []int, complete bool) {
	s, first := f.s, f.handle(open[0])
	oldest, position, complete := s.firesOf(delay.Kind(first.Kind()), first.Second())
	var r fireReader
	for range maxFiresPerSecond {
		if len(open) == 0 || position < max(oldest, s.j.Log().First()) {
			return open, complete
		}
		if f.ctx.Err() != nil || !r.read(s.j.Log(), position) {
			return open, false
		}
		_ = r.fire.Each(func(run *codec.FireRun, entries []codec.FireEntry) bool {
			if run.Kind == first.Kind() && run.Topic == f.topic {
				open = f.searchFireRun(open, run, entries, r.wallMs)
			}
			return len(open) > 0
		})
		position = r.fire.Previous
	}
	return open, false
}

// searchFireRun sets the results of the refs in open that appear in one run of a FIRE record, and returns the others.
// wallMs is the time of the record.
func (f *finder) searchFireRun(open []int, run *codec.FireRun, entries []codec.FireEntry, wallMs int64) (left []int) {
	second := f.handle(open[0]).Second()
	for n := range entries {
		if entries[n].DueMs/1000 != second {
			continue
		}
		k, _ := slices.BinarySearchFunc(open, entries[n].Mark, func(i int, mark uint32) int { return cmp.Compare(f.handle(i).Mark(), mark) })
		for k < len(open) && f.handle(open[k]).Mark() == entries[n].Mark {
			res := &f.results[open[k]]
			if run.Dropped {
				res.Status = protocol.NotPending
			} else {
				*res = protocol.DelayResult{Status: protocol.AlreadyDelivered, Queue: run.Queue, Offset: run.Offset + uint64(n), AtMs: uint64(f.s.j.Delay.ShownMs(wallMs))}
			}
			if open = slices.Delete(open, k, k+1); len(open) == 0 {
				return nil
			}
		}
	}
	return open
}

// firesOf returns the positions of the oldest and newest FIRE records with messages that were due in a second. complete
// is false if the state may have forgotten others.
func (s *Scheduler) firesOf(kind delay.Kind, second int64) (oldest, newest uint64, complete bool) {
	s.o.Hold(func(tx *journal.Tx) { oldest, newest, complete = tx.State.Delayed.Mark(kind, second) })
	return oldest, newest, complete
}

// fireReader reads FIRE records from the log, and reuses its buffer.
type fireReader struct {
	raw    []byte
	fire   codec.Fire
	wallMs int64
}

func (r *fireReader) read(l *mmaplog.Log, position uint64) (ok bool) {
	r.raw = slices.Grow(r.raw[:0], codec.HeaderBytes)[:codec.HeaderBytes]
	if l.ReadAt(r.raw, position) != nil {
		return false
	}
	h := codec.ParseHeader(r.raw)
	if h.Type != codec.TypeFire || h.Position != position || int(h.Length) > l.MaxRecord() {
		return false
	}
	r.raw = slices.Grow(r.raw[:0], int(h.Length))[:h.Length]
	if l.ReadAt(r.raw, position) != nil {
		return false
	}
	h, _, payload, err := codec.ReadRecord(r.raw)
	r.wallMs = h.WallMs
	return err == nil && r.fire.Decode(payload) == nil
}
