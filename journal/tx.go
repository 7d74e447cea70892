package journal

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/quorum"
	"github.com/leasemq/leasemq/state"
)

// Tx is the journal while its lock is held. There is one, so beginning it allocates nothing. Nothing in it waits for
// the disk or the network, makes a system call, or wakes a goroutine.
type Tx struct {
	j *Journal
	// State may be read. It changes by what is appended.
	State *state.State
	// EpochGate is the end of the newest EPOCH record that BeginEpoch appended.
	EpochGate uint64
	// StateCheck is the newest hash of the state that the nodes of a cluster compare.
	StateCheck quorum.StateCheck
	// Changes counts the appended records, except the CLOCK records by which an idle broker keeps time.
	Changes uint64

	lastMs     int64  // lease clock at the newest record
	lastWallMs int64  // delay clock at the newest record
	stamped    bool   // the delay clock was read since the lock was taken
	unpromised bool   // there are records since the last one that stands for what lies before it
	current    int    // ring bytes promised to the request that is being decided
	writes     int    // calls of Write that are running
	extra      uint64 // bytes that writes with Need.Extra have appended
	began      uint64 // on the leader of a cluster: the end of the log when the lock was taken
	period     int64  // of checkState, at the newest ENTRY record
	heard      bool   // Follow has applied a record with the leader's clocks
	notes      []func()

	payload  []byte // of the newest record of state
	assigned [codec.MessageAssignedBytes]byte
	delayed  [codec.DelayedAssignedBytes]byte

	verification
}

// End gives the lock back and has the log write what was appended. The caller runs what it returns: what was left to be
// done without the lock.
func (tx *Tx) End() (notes []func()) {
	notes, tx.notes = tx.notes, nil
	replicate := tx.j.o.Quorum != nil && tx.j.started && tx.j.log.Appended() != tx.began
	tx.j.mu.Unlock()
	if replicate {
		tx.j.o.Quorum.Kick()
	}
	tx.j.log.Kick()
	return notes
}

// Void gives the lock back after a panic. The state is no longer that of the log: the process has to end.
func (tx *Tx) Void() {
	tx.j.void.Store(true)
	tx.j.mu.Unlock()
}

// Later has f run when the lock was given back: writing a log line may block, and waking a goroutine takes long.
func (tx *Tx) Later(f func()) { tx.notes = append(tx.notes, f) }

// header begins a record. The lease clock moves by ticks, which may be far apart; people see the other one, so it is
// read anew whenever the lock was taken.
func (tx *Tx) header(t codec.Type) codec.Header {
	if tx.writes == 0 && tx.j.o.RequireWrite {
		panic("journal: a record is appended outside Tx.Write")
	}
	tx.lastMs = tx.j.Lease.Now()
	tx.unpromised = tx.unpromised || t != codec.TypeClock
	if t != codec.TypeClock {
		tx.Changes++
	}
	return codec.Header{Type: t, LeaseMs: tx.lastMs, WallMs: tx.StampMs()}
}

// StampMs is the delay clock as the next record will have it.
func (tx *Tx) StampMs() int64 {
	if !tx.stamped {
		tx.StampWall()
	}
	return tx.lastWallMs
}

// StampWall has the next records say that it is at least as late as the delay clock says at this moment.
func (tx *Tx) StampWall() {
	tx.lastWallMs = max(tx.lastWallMs, tx.j.WallMs(tx.j.clock.Mono()))
	tx.stamped = true
}

// NextMs has the next records say that they are later than all before them, and gives their time. It may be a little
// ahead of the clock, which catches up.
func (tx *Tx) NextMs() int64 {
	if tx.StampMs() <= tx.j.WallMs(tx.j.clock.Mono())+mostAheadMs {
		tx.lastWallMs++
	}
	return tx.lastWallMs
}

// mostAheadMs is by how much stamps may be ahead of the delay clock.
const mostAheadMs = 100

// Append appends a record of state and applies it. Log().Appended() is then the position to wait for.
func (tx *Tx) Append(r codec.StateRecord) codec.Header { return tx.append(r, false) }

// AppendLazy is Append for a record that no answer waits for. It gets a flush of its own only if no other flush
// follows soon (see mmaplog.Log.AppendLazy).
func (tx *Tx) AppendLazy(r codec.StateRecord) codec.Header { return tx.append(r, tx.j.o.Quorum == nil) }

func (tx *Tx) append(r codec.StateRecord, lazy bool) codec.Header {
	payload := r.Append(tx.payload[:0])
	tx.payload = payload
	h := tx.header(r.Type())
	if crc := codec.Checksum(0, payload); lazy { // both fill in position and epoch
		tx.j.log.AppendLazy(&h, nil, payload, crc)
	} else {
		tx.j.log.Append(&h, nil, payload, crc)
	}
	tx.State.Stamp(&h)
	tx.follow(&h, nil, payload)
	if err := tx.State.Change(&h, r); err != nil {
		panic(fmt.Sprintf("broker: %T: %v", r, err))
	}
	return h
}

// Message is what is appended of a message. It can be prepared without the lock.
type Message struct {
	Payload []byte
	CRC     uint32 // of Payload
	TagHash uint64
	Sending state.Sending
}

// AppendMessage appends a message to a queue, of which it gets the next offset, and applies it. The log sees it when
// Publish is called, or the lock is given back.
func (tx *Tx) AppendMessage(topicSlot uint32, queue uint16, m *Message) (place codec.MessagePlace, end uint64) {
	t := tx.State.Topics
	queueSlot := t.QueuesOf(topicSlot)[queue]
	h := tx.header(codec.TypeMessage)
	size := codec.HeaderBytes + codec.MessageAssignedBytes + len(m.Payload)
	position := tx.j.log.Next(&h, size)
	place = codec.MessagePlace{
		Topic: t.At(topicSlot).ID, Queue: queue, Offset: t.Queue(queueSlot).Next,
		TagHash: m.TagHash, ID: codec.NewMessageID(tx.State.Epoch, position),
	}
	place.Put(tx.assigned[:])
	if got := tx.j.log.AppendMore(&h, tx.assigned[:], m.Payload, m.CRC); got != position {
		panic(fmt.Sprintf("broker: record lies at %d, not at %d", got, position))
	}
	tx.State.Appended(&h, &place, topicSlot, queueSlot, &m.Sending)
	tx.follow(&h, tx.assigned[:], m.Payload)
	return place, position + uint64(size)
}

// Publish has the log see the messages that were appended.
func (tx *Tx) Publish() { tx.j.log.Publish() }

// AppendDelayed appends a message that becomes visible later, and applies it. It fills in the number and the id of
// place, which has the rest.
func (tx *Tx) AppendDelayed(topicSlot uint32, place *codec.DelayedPlace, m *Message) codec.Header {
	h := tx.header(codec.TypeDelayed)
	position := tx.j.log.Next(&h, codec.HeaderBytes+codec.DelayedAssignedBytes+len(m.Payload))
	place.Number, place.ID = tx.State.Delayed.Next(), codec.NewMessageID(tx.State.Epoch, position)
	tx.putDelayed(&h, place, m.Payload, m.CRC)
	if h.Position != position {
		panic(fmt.Sprintf("broker: record lies at %d, not at %d", h.Position, position))
	}
	tx.State.SentDelayed(topicSlot, &m.Sending, place, h.WallMs)
	tx.follow(&h, tx.delayed[:], m.Payload)
	return h
}

// AppendAgain appends a copy of a pending message, whose record lies at from: the one that counts from then on. It
// fills in the new number of place.
func (tx *Tx) AppendAgain(place *codec.DelayedPlace, from uint64, born int64, payload []byte, crc uint32) codec.Header {
	h := tx.header(codec.TypeDelayed)
	h.BornMs = born
	place.Replaces, place.From, place.Number = place.Number, from, tx.State.Delayed.Next()
	tx.putDelayed(&h, place, payload, crc)
	tx.State.MovedDelayed(place)
	tx.follow(&h, tx.delayed[:], payload)
	return h
}

func (tx *Tx) putDelayed(h *codec.Header, place *codec.DelayedPlace, payload []byte, crc uint32) {
	place.Put(tx.delayed[:])
	tx.j.log.Append(h, tx.delayed[:], payload, crc)
	tx.State.Stamp(h)
	tx.State.Delayed.ApplyDelayed(place, h.Position, h.Length)
}

// AppendCopy appends the copy of a message that was stored at wall clock born, and applies it.
func (tx *Tx) AppendCopy(place *codec.MessagePlace, born int64, payload []byte, crc uint32) {
	h := tx.header(codec.TypeCopy)
	h.BornMs = born
	place.Put(tx.assigned[:])
	tx.j.log.Append(&h, tx.assigned[:], payload, crc)
	tx.State.Stamp(&h)
	tx.State.Topics.Copied(place, state.IndexEntry(&h, place, payload))
	tx.follow(&h, tx.assigned[:], payload)
}

// BeginEpoch begins an epoch between two records, when the running one is out of GRANT numbers. Nothing waits for it,
// but no grant of the new epoch is told before its record is on disk: lost in a crash, its number could be given to
// another epoch.
func (tx *Tx) BeginEpoch() {
	epoch, err := tx.nextEpoch()
	if err != nil {
		panic(err)
	}
	tx.j.log.SetEpoch(epoch)
	h := tx.header(codec.TypeEpoch)
	tx.j.log.Append(&h, nil, nil, 0)
	tx.follow(&h, nil, nil)
	tx.State.StartEpoch(&h)
	tx.EpochGate = tx.j.log.Appended()
}

const (
	ClockEveryMs = 1000 // without a record
	// promiseAfterMs is how long the log has not grown when its newest records are promised by one more.
	promiseAfterMs = 1000
)

// AppendClock appends a record of nothing but its clocks.
func (tx *Tx) AppendClock() {
	h := tx.header(codec.TypeClock)
	tx.j.log.AppendQuiet(&h, nil, nil, 0)
	tx.applyClock(&h)
}

// KeepClock keeps the lease clock of an idle broker in the log.
func (tx *Tx) KeepClock() {
	if tx.j.Lease.Now()-tx.lastMs >= ClockEveryMs {
		tx.AppendClock()
	}
}

// PromiseNewest has an idle broker write down that its newest records are on the disk. That stands in the header of a
// later record only, and damage in what nothing promises cannot be told from a torn write, which a start cuts off.
func (tx *Tx) PromiseNewest() {
	if !tx.unpromised || tx.j.Lease.Now()-tx.lastMs < promiseAfterMs || tx.j.log.Synced() < tx.j.log.Appended() {
		return
	}
	h := tx.header(codec.TypeClock)
	tx.j.log.Append(&h, nil, nil, 0)
	tx.applyClock(&h)
	tx.unpromised = false
}

func (tx *Tx) applyClock(h *codec.Header) {
	tx.State.Stamp(h)
	tx.State.Stored.Age(h.WallMs)
	tx.follow(h, nil, nil)
}

// finish is End for the journal itself.
func (tx *Tx) finish() {
	for _, note := range tx.End() {
		note()
	}
}
