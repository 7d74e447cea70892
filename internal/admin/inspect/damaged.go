package inspect

import (
	"cmp"
	"errors"
	"os"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/indexsum"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/mmaplog"
)

// This file names the messages of damaged records. It trusts none of their bytes, and asks the queue index and the
// newest snapshot instead.

// DamagedMessage is a message whose record is damaged.
type DamagedMessage struct {
	Topic    string `json:"topic"`
	Queue    uint16 `json:"queue"`
	Offset   uint64 `json:"offset"`
	ID       string `json:"id,omitempty"` // empty if no intact record tells it
	Position uint64 `json:"position"`     // of the record, or of the message's row in a block
}

// damagedRange is a part of the log without a valid record.
type damagedRange struct {
	from, to uint64
	// earlierID is the id of an earlier message of the epoch in which the whole range was written, or zero.
	earlierID codec.MessageID
}

// noteDamage notes the range from a damaged record to the next valid one.
func (v *verifier) noteDamage(position uint64) error {
	size := uint64(v.r.SegmentBytes())
	d := damagedRange{from: position, to: position - position%size + size}
	err := v.r.ScanBehind(position, func(r mmaplog.Record) error {
		if epoch, _ := v.tally.newestID.Parts(); epoch == r.Header.Epoch {
			d.earlierID = v.tally.newestID
		}
		d.to = r.Header.Position
		return errStopScan
	})
	if err != nil && !errors.Is(err, errStopScan) {
		return err
	}
	v.damage = append(v.damage, d)
	return nil
}

// idOf returns the id of the new message that an entry points to, or "" if it is unknown. All ids of an epoch have the
// same random digits, as far as their positions leave room for them.
func (d *damagedRange) idOf(entry consumequeue.Entry) string {
	epoch, serial := d.earlierID.Parts()
	if _, position := d.earlierID.Birth(); position == 0 || entry.Flags != 0 && !state.IsMember(entry.Flags) {
		return ""
	} else if position == serial {
		return codec.NewMessageID(epoch, entry.Position).String()
	}
	id := codec.NewSaltedMessageID(epoch, entry.Position, serial)
	start, bytes := state.RecordOf(entry)
	lastRow := start + uint64(min(bytes, codec.MemberRowAt(codec.MaxBlockMembers-1)))
	if state.IsMember(entry.Flags) && !namesPosition(id, epoch, entry.Position, lastRow) {
		return "" // the number of digits depends on the number of members
	}
	return id.String()
}

// damageAt returns the damaged range that contains a position, or nil.
func (v *verifier) damageAt(position uint64) *damagedRange {
	if i := slices.IndexFunc(v.damage, func(d damagedRange) bool { return d.from <= position && position < d.to }); i >= 0 {
		return &v.damage[i]
	}
	return nil
}

// nameDamaged lists the messages and copies that lie in damaged ranges.
func (v *verifier) nameDamaged() error {
	if len(v.damage) == 0 {
		return nil
	}
	for _, f := range v.files {
		if err := v.ctx.Err(); err != nil {
			return err
		}
		v.nameDamagedInIndex(f)
	}
	if len(v.good) > 0 {
		// A running broker may have removed the snapshot. Its copies then stay unnamed.
		_, _ = readSnapshot(snapshot.NewStore(v.disk, v.snapshotDir()), v.good[len(v.good)-1].position, anySegmentBytes, v.nameDamagedCopy)
	}
	slices.SortFunc(v.report.Damaged, func(a, b DamagedMessage) int { return cmp.Compare(a.Position, b.Position) })
	return nil
}

func (v *verifier) nameDamagedInIndex(f indexFile) {
	topic := v.tally.topics[f.topic]
	b, err := os.ReadFile(f.path)
	if err != nil || len(b) < indexsum.FileBytes || topic == nil || int(f.queue) >= len(topic.queues) {
		return // checkIndex reports such files
	}
	c := fileCheck{f: f, sums: indexsum.For(f.topic, f.queue)}
	for offset := max(f.first, topic.queues[f.queue].begin); offset < f.first+consumequeue.FileEntries; offset++ {
		raw := b[c.byteOffset(offset):][:consumequeue.EntryBytes]
		entry := decodeEntry(raw)
		if d := v.damageAt(entry.Position); d != nil && entry.Flags&reindex.Lost == 0 && c.matchesSum(raw, b[indexsum.At(offset):], offset) {
			v.addDamaged(f.topic, DamagedMessage{Queue: f.queue, Offset: offset, ID: d.idOf(entry), Position: entry.Position})
		}
	}
}

func (v *verifier) nameDamagedCopy(r row) {
	if member, ok := r.(*codec.MemberCopyRow); ok {
		r = &member.CopyRow
	}
	if c, ok := r.(*codec.CopyRow); ok && v.damageAt(c.Position) != nil {
		v.addDamaged(c.Topic, DamagedMessage{Queue: c.Queue, Offset: c.Offset, Position: c.Position})
	}
}

func (v *verifier) addDamaged(topic uint32, m DamagedMessage) {
	if len(v.report.Damaged) == maxFindings {
		v.report.DamagedLeftOff++
		return
	}
	m.Topic = v.tally.topicName(topic)
	v.report.Damaged = append(v.report.Damaged, m)
}
