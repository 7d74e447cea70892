package retention

import (
	"cmp"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/mmaplog"
)

// This file moves the pending delayed messages out of a segment that is being deleted. They are appended again
// unchanged, and are never dropped to free space. late.go handles the delayed messages that have already become visible.

// pendingIn returns the number and the size of the pending delayed messages in a segment.
func (r *Retention) pendingIn(s segment) (n uint64, bytes int64) {
	r.Hold(func(tx *journal.Tx) {
		var size uint64
		n, size = tx.State.Delayed.InSegment(s.first)
		bytes = int64(size)
	})
	return n, bytes
}

// movePending appends the segment's pending delayed messages again.
func (d *deletion) movePending() error {
	r := d.r
	if n, _ := r.pendingIn(d.segment); n == 0 {
		return nil
	}
	scan := journal.Scan{Log: r.log, To: d.end}
	scan.Damaged = func(position uint64, why error) {
		r.Logger.Error("found damage in the log while copying delayed messages out of an old segment",
			"position", position, "why", why)
	}
	scan.Each = func(rec mmaplog.Record) error {
		if rec.Header.Type != codec.TypeDelayed {
			return nil
		}
		return d.moveOne(&rec)
	}
	if err := scan.Run(r.Context); err != nil {
		return err
	}
	if n, _ := r.pendingIn(d.segment); n == 0 {
		return nil
	}
	return d.dropDamagedPending()
}

// moveOne appends the DELAYED record rec again if its message is pending. If the message's topic was deleted or purged,
// it drops the message instead.
func (d *deletion) moveOne(rec *mmaplog.Record) error {
	r := d.r
	place := codec.ParseDelayedPlace(rec.Assigned)
	crc, order := codec.Checksum(0, rec.Payload), state.OrderHash(rec.Payload)
	err := d.ifCurrent(func(tx *journal.Tx) error {
		if !tx.State.Delayed.Pending(place.Number) {
			return nil
		}
		return d.writeCopy(tx, int(rec.Header.Length)+maxSmallBytes, func(tx *journal.Tx) {
			if !tx.State.Delayed.Kept(place.Topic, rec.Header.Position) {
				x := scheduler.EntryOf(&place, &rec.Header, order)
				r.Delayed.Drop(tx, delay.Kind(place.Kind), &x)
				return
			}
			r.Delayed.AppendAgain(tx, &place, rec.Header.Position, rec.Header.Born(), rec.Payload, crc, order)
			r.copied.Add(1)
		})
	})
	if err != nil {
		return err
	}
	return r.Delayed.MakeRoom(r.Context)
}

// dropDamagedPending drops the segment's pending messages that the scan did not find, because their records are
// damaged. It finds them in the delay index. It returns an obstacle if any pending message remains.
func (d *deletion) dropDamagedPending() error {
	r := d.r
	for kind := range delay.Kind(delay.Kinds) {
		var stopped error
		err := r.Delayed.Index.Each(kind, -1<<62, 1<<62, func(x delay.Entry) bool {
			if !d.contains(x.Position) {
				return true
			}
			stopped = d.ifCurrent(func(tx *journal.Tx) error {
				if !tx.State.Delayed.Pending(x.Number) {
					return nil
				}
				if err := d.write(tx, maxSmallBytes, func(tx *journal.Tx) { r.Delayed.Drop(tx, kind, &x) }); err != nil {
					return err
				}
				tx.Later(func() {
					r.Logger.Error("a delayed message is damaged and cannot be kept", "topic", x.Topic, "queue", x.Queue, "position", x.Position)
				})
				return nil
			})
			return stopped == nil
		})
		if err := cmp.Or(err, stopped); err != nil {
			return err
		}
	}
	n, _ := r.pendingIn(d.segment)
	if n == 0 {
		return nil
	}
	// Request only one rebuild of the index per segment, because a second one would find nothing more.
	if r.missedEnd < d.end {
		r.missedEnd = d.end
		r.Delayed.Index.Miss(fmt.Errorf("%d pending messages of the segment at position %d", n, d.first))
	}
	return &obstacle{held: fmt.Sprintf("%d delayed messages that cannot be found", n), temporary: true}
}
