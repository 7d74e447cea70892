package retention

import (
	"cmp"
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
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
	leavesAcks  bool                       // the copies free no segment, so they must leave the room for acks
	copied      int

	// alsoCopies, if set, reports whether a member must be copied that the caller has not asked for, and completes m.
	alsoCopies func(tx *journal.Tx, m *liveMessage) bool
	block      codec.BlockRecord // the one that is being copied
	blockCopy  codec.BlockCopy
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
	if c.leavesAcks && !r.mayDrop(tx, bytes+maxSmallBytes) {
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

// locateAll calls locate for each of live.
func (c *copier) locateAll(live []liveMessage) error {
	for i := range live {
		if err := c.locate(&live[i]); err != nil {
			return err
		}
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

// copyAll copies located messages to the end of the log, except those that are damaged or no longer needed. It reorders
// live, so that it reads each block once.
func (c *copier) copyAll(live []liveMessage) error {
	slices.SortStableFunc(live, func(a, b liveMessage) int { return cmp.Compare(blockOf(a.entry), blockOf(b.entry)) })
	for len(live) > 0 {
		n, err := c.copyFirst(live)
		if err != nil {
			return err
		}
		live = live[n:]
	}
	return nil
}

// blockOf returns the position of the block that has the message of an entry, or 0 if the message has a record of its
// own.
func blockOf(entry consumequeue.Entry) uint64 {
	if !state.IsMember(entry.Flags) {
		return 0
	}
	position, _ := state.RecordOf(entry)
	return position
}

// copyFirst copies the first of live, together with those after it that share its block. It returns their number.
func (c *copier) copyFirst(live []liveMessage) (n int, err error) {
	m := &live[0]
	if c.damaged[m.MessageName] {
		return 1, nil
	}
	read, err := c.r.messages.RecordOrBlock(m.MessageName, m.entry, &c.block)
	if err != nil {
		return 1, c.handleUnreadable(m, err)
	}
	if !read.Header.Type.IsBlock() {
		return 1, c.copySingle(m, &read)
	}
	m.entry, n = read.Entry, 1
	for n < len(live) && stored.IsMemberOf(live[n].MessageName, live[n].entry, &c.block) {
		n++
	}
	return n, c.copyMembers(live[:n])
}

// copySingle copies a message that has a record of its own, unless it is no longer needed.
func (c *copier) copySingle(m *liveMessage, read *stored.Message) error {
	raw, h, payload := read.Raw, read.Header, read.Payload()
	place := placeIn(raw, h.Type, m.Offset)
	if h.Type == codec.TypeDelayed {
		due := codec.ParseDelayedPlace(raw[codec.HeaderBytes:])
		codec.NoteDue(payload, &due, h.Born())
	}
	crc := codec.Checksum(0, payload)
	return c.ifCurrent(func(tx *journal.Tx) error {
		if !c.r.mustKeep(tx, m) {
			return nil
		}
		return c.writeCopy(tx, len(raw)+maxSmallBytes, func(tx *journal.Tx) {
			tx.AppendCopy(&place, h.Born(), payload, crc)
			c.countCopies(1)
		})
	})
}

// copyMembers copies those members of c.block that are still needed into one new block.
//
// The members of different blocks are never joined. A copy therefore takes hardly more space than its block, however
// well the bodies of that block have compressed together, and it mixes no bodies that their senders have kept apart.
func (c *copier) copyMembers(members []liveMessage) error {
	if c.alsoCopies != nil {
		err := c.ifCurrent(func(tx *journal.Tx) error { members = c.withNeighbors(tx, members); return nil })
		if err != nil {
			return err
		}
	}
	// The block is packed without the lock. If a member has become unnecessary meanwhile, it is packed again, because a
	// copy could bring back a message that a purge or a trim has removed.
	for len(members) > 0 {
		c.blockCopy.Set(&c.block, setOf(members))
		packed, places, bytes := c.blockCopy.Packed, c.blockCopy.Places, c.blockCopy.RecordBytes()
		crc := codec.Checksum(0, packed)
		err := c.ifCurrent(func(tx *journal.Tx) error {
			before := len(members)
			members = slices.DeleteFunc(members, func(m liveMessage) bool { return !c.r.mustKeep(tx, &m) })
			if len(members) < before {
				return nil
			}
			members = nil
			return c.writeCopy(tx, bytes+maxSmallBytes, func(tx *journal.Tx) {
				tx.AppendBlockCopy(c.block.Topic, packed, crc, places)
				c.countCopies(len(places))
			})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func setOf(members []liveMessage) (set codec.MemberSet) {
	for i := range members {
		set.Add(state.MemberIndex(members[i].entry.Flags))
	}
	return set
}

// withNeighbors returns members together with the other members of c.block that alsoCopies selects.
func (c *copier) withNeighbors(tx *journal.Tx, members []liveMessage) []liveMessage {
	set := setOf(members)
	members = slices.Clip(members)
	for i := range c.block.Len() {
		if set.Has(i) {
			continue
		}
		p, entry := state.MemberOf(&c.block, i)
		m := liveMessage{MessageName: state.MessageName{Topic: p.Topic, Queue: p.Queue, Offset: p.Offset}, entry: entry}
		if c.alsoCopies(tx, &m) {
			members = append(members, m)
		}
	}
	return members
}

func (c *copier) countCopies(n int) {
	c.r.copied.Add(uint64(n))
	c.copied += n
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
