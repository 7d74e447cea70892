package retention

import (
	"errors"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/stored"
)

// copier copies records to the end of the log.
type copier struct {
	pass
	damaged     map[state.MessageName]bool // messages that cannot be copied
	floorBytes  *int64                     // the room that clients leave for the remaining copies
	retainBytes int64                      // the room that the copies leave for RETAIN records
	copied      int
}

func newCopier(p pass, floorBytes *int64) copier {
	return copier{pass: p, damaged: map[state.MessageName]bool{}, floorBytes: floorBytes, retainBytes: p.r.retainBytes()}
}

// retainBytes returns an upper bound for the size of the RETAIN records that remove a segment.
func (r *Retention) retainBytes() (bytes int64) {
	r.Hold(func(tx *journal.Tx) { bytes = int64(tx.State.Topics.QueueCount()/retainBatch+2) * maxSmallBytes })
	return bytes
}

// writeCopy is write for a copy, which uses the floor. Histories can outgrow any estimate, so it checks the room again.
func (c *copier) writeCopy(tx *journal.Tx, bytes int, do func(*journal.Tx)) error {
	r, before := c.r, c.r.log.Appended()
	if free, full := r.Journal.DiskRoom(); full && free < int64(bytes-maxSmallBytes)+c.retainBytes {
		return errNoRoom
	}
	if err := c.write(tx, bytes, do); err != nil {
		return err
	}
	if *c.floorBytes > 0 {
		*c.floorBytes = max(*c.floorBytes-int64(r.log.Appended()-before), 0)
		r.keepFloor(*c.floorBytes)
	}
	return nil
}

// locate sets m.entry from the index, unless it is set already, or marks m as damaged.
func (c *copier) locate(m *liveMessage) (err error) {
	if m.entry.Written() { // already known, for example from a copy
		return nil
	}
	if m.entry, err = c.r.messages.Entry(m.MessageName, m.entry); err != nil {
		return c.handleUnreadable(m, err)
	}
	return nil
}

// handleUnreadable handles a failed read of m. It marks a lost or deleted message as damaged, so that it counts as
// dropped with its segment. If the message may be readable later, it returns an obstacle.
func (c *copier) handleUnreadable(m *liveMessage, why error) error {
	switch {
	case errors.Is(why, stored.ErrLater):
		return readLater(why)
	case errors.Is(why, stored.ErrLost):
		c.r.Logger.Error("an unfinished message is damaged and cannot be kept",
			"topic", m.Topic, "queue", m.Queue, "offset", m.Offset, "position", m.entry.Position)
	}
	c.damaged[m.MessageName] = true
	return nil
}

// copyOne copies m to the end of the log, unless it is damaged or no longer needed.
func (c *copier) copyOne(m *liveMessage) error {
	r := c.r
	if c.damaged[m.MessageName] {
		return nil
	}
	read, err := r.messages.Record(m.MessageName, m.entry)
	if err != nil {
		return c.handleUnreadable(m, err)
	}
	raw, h, payload := read.Raw, read.Header, read.Payload()
	place := placeIn(raw, h.Type, m.Offset)
	if h.Type == codec.TypeDelayed {
		due := codec.ParseDelayedPlace(raw[codec.HeaderBytes:])
		codec.NoteDue(payload, &due, h.Born())
	}
	crc := codec.Checksum(0, payload)
	return c.ifCurrent(func(tx *journal.Tx) error {
		if !r.mustKeep(tx, m) {
			return nil
		}
		return c.writeCopy(tx, len(raw)+maxSmallBytes, func(tx *journal.Tx) {
			tx.AppendCopy(&place, h.Born(), payload, crc)
			r.copied.Add(1)
			c.copied++
		})
	})
}

// placeIn returns the codec.MessagePlace of the message in record. A DELAYED record has no offset, so offset supplies
// it.
func placeIn(record []byte, t codec.Type, offset uint64) codec.MessagePlace {
	if t != codec.TypeDelayed {
		return codec.ParseMessagePlace(record[codec.HeaderBytes:])
	}
	p := codec.ParseDelayedPlace(record[codec.HeaderBytes:])
	return codec.MessagePlace{Topic: p.Topic, Queue: p.Queue, Offset: offset, TagHash: p.TagHash, ID: p.ID}
}
