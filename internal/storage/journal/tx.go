package journal

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/quorum"
)

// Tx gives access to the journal while the journal lock is held. Each journal has a single Tx, so Begin allocates
// nothing. No method waits for the disk or the network, makes a system call, or wakes a goroutine under the lock.
type Tx struct {
	j *Journal
	// State is read-only for callers. Only appending a record changes it.
	State *state.State
	// EpochGate is the end of the newest EPOCH record that BeginEpoch appended.
	EpochGate uint64
	// StateCheck is the newest hash of the state that the nodes of a cluster compare.
	StateCheck quorum.StateCheck
	// Changes counts the appended records, except the CLOCK records by which an idle broker keeps time.
	Changes uint64

	lastLeaseMs     int64  // the lease clock in the newest record
	lastWallMs      int64  // the delay clock in the newest record
	stamped         bool   // StampWall has been called since the lock was taken
	needsPromise    bool   // records were appended since PromiseNewest last appended one
	requestBytes    int    // buffer bytes reserved for the request that is being decided
	writeDepth      int    // the nesting depth of Write
	extraBytes      uint64 // the total bytes appended by writes with Need.Extra
	appendedAtBegin uint64 // on the leader of a cluster: the end of the log when the lock was taken
	checkPeriod     int64  // the period of checkState in which the newest ENTRY record lies
	sawLeaderClocks bool   // Follow has applied a record with the leader's clocks since the last Followed
	deferred        []func()

	payload  []byte // a reused buffer for encoding state records
	assigned [codec.MessageAssignedBytes]byte
	delayed  [codec.DelayedAssignedBytes]byte

	// AppendBlock reuses this memory. queueCounts is zero between its calls.
	places      [codec.MaxBlockMembers]codec.MemberPlace
	queueCounts []uint8

	verification
}

// End releases the journal lock and wakes the log's writer. It returns the functions that were passed to Later, which
// the caller must run.
func (tx *Tx) End() (deferred []func()) {
	deferred, tx.deferred = tx.deferred, nil
	replicate := tx.j.o.Quorum != nil && tx.j.started && tx.j.log.Appended() != tx.appendedAtBegin
	tx.j.mu.Unlock()
	if replicate {
		tx.j.o.Quorum.Appended()
	}
	if tx.j.o.Quorum != nil { // the Raft loop requests a flush for each entry
		tx.j.log.KickBeforeSync()
	} else {
		tx.j.log.Kick()
	}
	return deferred
}

// Void releases the journal lock after a panic. The state may no longer match the log, so the process must exit.
func (tx *Tx) Void() {
	tx.j.diverged.Store(true)
	tx.j.mu.Unlock()
}

// Later defers f until the journal lock has been released. Use it for logging, which may block, and for waking
// goroutines, which is slow.
func (tx *Tx) Later(f func()) { tx.deferred = append(tx.deferred, f) }

// header returns the header for a new record, with its type and both clocks. The lease clock is that of the latest
// tick, which may be old. The delay clock is shown to users, so it is read again each time the lock is taken.
func (tx *Tx) header(t codec.Type) codec.Header {
	if tx.writeDepth == 0 && tx.j.o.RequireWrite {
		panic("journal: a record is appended outside Tx.Write")
	}
	tx.lastLeaseMs = tx.j.Lease.Now()
	tx.needsPromise = tx.needsPromise || t != codec.TypeClock
	if t != codec.TypeClock {
		tx.Changes++
	}
	return codec.Header{Type: t, LeaseMs: tx.lastLeaseMs, WallMs: tx.StampMs()}
}

// StampMs returns the delay clock timestamp that the next record will have.
func (tx *Tx) StampMs() int64 {
	if !tx.stamped {
		tx.StampWall()
	}
	return tx.lastWallMs
}

// StampWall reads the delay clock, so that the following records have at least the current time.
func (tx *Tx) StampWall() {
	tx.lastWallMs = max(tx.lastWallMs, tx.j.WallMs(tx.j.clock.Mono()))
	tx.stamped = true
}

// NextMs advances the timestamp for the following records by 1 ms, so that it differs from that of all earlier records,
// and returns it. The timestamp may thus run ahead of the delay clock until the clock catches up. It does not advance
// if it is already more than maxAheadMs ahead.
func (tx *Tx) NextMs() int64 {
	if tx.StampMs() <= tx.j.WallMs(tx.j.clock.Mono())+maxAheadMs {
		tx.lastWallMs++
	}
	return tx.lastWallMs
}

// maxAheadMs limits how far NextMs moves timestamps ahead of the delay clock.
const maxAheadMs = 100

// Append appends a state record and applies it. An answer that depends on it must wait for Log().Appended().
func (tx *Tx) Append(r codec.StateRecord) codec.Header { return tx.append(r, false) }

// AppendLazy is Append for a record that no answer waits for. It gets a flush of its own only if no other flush
// follows soon (see mmaplog.Log.AppendLazy).
func (tx *Tx) AppendLazy(r codec.StateRecord) codec.Header { return tx.append(r, tx.j.o.Quorum == nil) }

func (tx *Tx) append(r codec.StateRecord, lazy bool) codec.Header {
	payload := r.Append(tx.payload[:0])
	tx.payload = payload
	h := tx.header(r.Type())
	if crc := codec.Checksum(0, payload); lazy { // both calls set h.Position and h.Epoch
		tx.j.log.AppendLazy(&h, nil, payload, crc)
	} else {
		tx.j.log.Append(&h, nil, payload, crc)
	}
	tx.State.Stamp(&h)
	tx.applyToShadow(&h, nil, payload)
	if err := tx.State.Change(&h, r); err != nil {
		panic(fmt.Sprintf("broker: %T: %v", r, err))
	}
	return h
}

// Message is an encoded message that is ready to be appended. It can be prepared without the journal lock.
type Message struct {
	Payload []byte
	CRC     uint32 // the checksum of Payload
	TagHash uint64
	Sending state.Sending
}

// messageID returns the id of a new message whose record is at position.
func (tx *Tx) messageID(position uint64) codec.MessageID {
	return codec.NewSaltedMessageID(tx.State.Epoch, position, tx.j.idSalt)
}

// AppendMessage appends a message at the next offset of a queue, and applies it. The record becomes visible to the
// log's writer and readers only when Publish is called or another type of record is appended.
func (tx *Tx) AppendMessage(topicSlot uint32, queue uint16, m *Message) (place codec.MessagePlace, end uint64) {
	run := [1]RunMessage{{Message: m, Place: codec.MessagePlace{Queue: queue}}}
	tx.AppendRun(topicSlot, run[:])
	return run[0].Place, run[0].Position + uint64(run[0].Size)
}

// RunMessage is one message of AppendRun. The caller sets Message and Place.Queue, and AppendRun sets the rest.
// AppendBlock sets only the rest of Place.
type RunMessage struct {
	*Message
	Place    codec.MessagePlace
	Position uint64 // of the record
	Size     uint32 // of the record, in bytes and without its padding
}

// AppendRun is like one AppendMessage for each message of a run, which must not be empty.
func (tx *Tx) AppendRun(topicSlot uint32, run []RunMessage) {
	t := tx.State.Topics
	topic, queueSlots := t.At(topicSlot).ID, t.QueuesOf(topicSlot)
	h := tx.header(codec.TypeMessage)
	tx.Changes += uint64(len(run) - 1)
	for i := range run {
		m := &run[i]
		p, queueSlot := &m.Place, queueSlots[m.Place.Queue]
		m.Size = uint32(codec.HeaderBytes + codec.MessageAssignedBytes + len(m.Payload))
		m.Position = tx.j.log.Next(&h, int(m.Size))
		p.ID = tx.messageID(m.Position)
		p.Topic, p.Offset, p.TagHash = topic, t.Queue(queueSlot).Next, m.TagHash
		p.Put(tx.assigned[:])
		if got := tx.j.log.AppendMore(&h, tx.assigned[:], m.Payload, m.CRC); got != m.Position {
			panic(fmt.Sprintf("broker: the record was appended at position %d instead of %d", got, m.Position))
		}
		tx.State.Appended(&h, p, topicSlot, queueSlot, &m.Sending)
		tx.applyToShadow(&h, tx.assigned[:], m.Payload)
	}
}

// Publish makes the records of AppendMessage visible to the log's writer and readers.
func (tx *Tx) Publish() { tx.j.log.Publish() }

// AppendDelayed appends a delayed message and applies it. It sets place.Number and place.ID; the caller sets the other
// fields.
func (tx *Tx) AppendDelayed(topicSlot uint32, place *codec.DelayedPlace, m *Message) codec.Header {
	h := tx.header(codec.TypeDelayed)
	position := tx.j.log.Next(&h, codec.HeaderBytes+codec.DelayedAssignedBytes+len(m.Payload))
	place.Number, place.ID = tx.State.Delayed.Next(), tx.messageID(position)
	tx.putDelayed(&h, place, m.Payload, m.CRC)
	if h.Position != position {
		panic(fmt.Sprintf("broker: the record was appended at position %d instead of %d", h.Position, position))
	}
	tx.State.SentDelayed(topicSlot, &m.Sending, place, h.WallMs)
	tx.State.NoteDelayedRecord(&h, place)
	tx.applyToShadow(&h, tx.delayed[:], m.Payload)
	return h
}

// AppendAgain appends and applies a copy of the delayed message whose record is at position from. The copy replaces
// that record. AppendAgain assigns a new place.Number, and stores the old one in place.Replaces.
func (tx *Tx) AppendAgain(place *codec.DelayedPlace, from uint64, born int64, payload []byte, crc uint32) codec.Header {
	h := tx.header(codec.TypeDelayed)
	h.BornMs = born
	place.Replaces, place.From, place.Number = place.Number, from, tx.State.Delayed.Next()
	place.ByKey, place.FromSize = false, 0
	tx.putDelayed(&h, place, payload, crc)
	tx.State.MovedDelayed(place)
	tx.State.NoteDelayedRecord(&h, place)
	tx.applyToShadow(&h, tx.delayed[:], payload)
	return h
}

func (tx *Tx) putDelayed(h *codec.Header, place *codec.DelayedPlace, payload []byte, crc uint32) {
	place.Put(tx.delayed[:])
	tx.j.log.Append(h, tx.delayed[:], payload, crc)
	tx.State.Stamp(h)
	tx.State.Delayed.ApplyDelayed(place, h.Position, h.Length)
}

// AppendCopy appends and applies a copy of a message. born is the timestamp of the original, in ms.
func (tx *Tx) AppendCopy(place *codec.MessagePlace, born int64, payload []byte, crc uint32) {
	h := tx.header(codec.TypeCopy)
	h.BornMs = born
	place.Put(tx.assigned[:])
	tx.j.log.Append(&h, tx.assigned[:], payload, crc)
	tx.State.Stamp(&h)
	tx.State.Topics.Copied(place, state.IndexEntry(&h, place, payload))
	tx.applyToShadow(&h, tx.assigned[:], payload)
}

// BeginEpoch begins a new epoch while the broker is running, when the current one has used up its GRANT numbers. It
// does not wait for the disk. No grant of the new epoch may be revealed before EpochGate is on disk, because a crash
// could otherwise lose the record and a later start could reuse the epoch's number.
func (tx *Tx) BeginEpoch() {
	epoch, err := tx.nextEpoch()
	if err != nil {
		panic(err)
	}
	tx.j.log.SetEpoch(epoch)
	h := tx.header(codec.TypeEpoch)
	tx.j.log.Append(&h, nil, nil, 0)
	tx.applyToShadow(&h, nil, nil)
	tx.State.StartEpoch(&h)
	tx.EpochGate = tx.j.log.Appended()
}

const (
	ClockEveryMs = 1000 // how long the log must be idle before KeepClock appends a record
	// promiseAfterMs is how long the log must be idle before PromiseNewest appends a record.
	promiseAfterMs = 1000
)

// AppendClock appends a CLOCK record, which contains only the timestamps in its header. It requests no flush.
func (tx *Tx) AppendClock() {
	h := tx.header(codec.TypeClock)
	tx.j.log.AppendQuiet(&h, nil, nil, 0)
	tx.applyClock(&h)
}

// KeepClock appends a CLOCK record if the log has been idle for ClockEveryMs, so that a restart resumes the lease clock
// close to its current value.
func (tx *Tx) KeepClock() {
	if tx.j.Lease.Now()-tx.lastLeaseMs >= ClockEveryMs {
		tx.AppendClock()
	}
}

// PromiseNewest appends a CLOCK record when the log is idle and fully synced, to record that the newest records are on
// disk. Only the header of a later record can record that (see codec.Header.Synced). Without it, recovery would take
// damage in those records for a torn write and truncate them.
func (tx *Tx) PromiseNewest() {
	if !tx.needsPromise || tx.j.Lease.Now()-tx.lastLeaseMs < promiseAfterMs || tx.j.log.Synced() < tx.j.log.Appended() {
		return
	}
	h := tx.header(codec.TypeClock)
	tx.j.log.Append(&h, nil, nil, 0)
	tx.applyClock(&h)
	tx.needsPromise = false
}

func (tx *Tx) applyClock(h *codec.Header) {
	tx.State.Stamp(h)
	tx.State.Stored.Age(h.WallMs)
	tx.applyToShadow(h, nil, nil)
}

// finish calls End and runs the deferred functions.
func (tx *Tx) finish() {
	for _, f := range tx.End() {
		f()
	}
}
