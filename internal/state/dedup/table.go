// Package dedup remembers which sends were stored, so that a repeated send gets the answer of the first one instead of
// creating a second message.
//
// Only log records change a Table, through the Apply and Forget methods, TakeKey, FreeKey, MoveDelayed, DropTopic and Age.
// The same code runs during normal operation and during recovery. The Check methods read the table to decide whether a
// message is appended. The package has no clock: wallMs is the wall-clock time stamp of the record that is being
// applied or considered. It also enforces no limits. The caller checks ProducerRoom and KeyRoom before it appends a
// message, and frees memory for sequences by appending a record that calls ForgetAnswered or ForgetSequences.
//
// # Sequences
//
// A message may carry a producer id and a sequence number (sequences.go). Sequences increase by one per message, but
// may arrive out of order. A message is therefore a duplicate only if its exact sequence is known, and not merely
// because it is below the latest one. Each producer has a floor, above which the table is exact. These invariants hold:
//
//   - A sequence above the floor is either known, or has not been stored while the table has known the producer.
//   - The floor only rises. A sequence at or below it is TooOld, never Fresh or Duplicate.
//   - The floor is at most 65,536 below the highest sequence. Evicting a sequence raises the floor to it.
//   - Sequences are stored and evicted in chunks of 16 consecutive numbers. A chunk is evicted when its newest sequence
//     is 15 minutes old, or by ForgetSequences. All chunks are in one eviction queue. A chunk goes to the back when it
//     is created, becomes full, or is found too young to evict. When a chunk is due, its producer's lowest chunk is the
//     one evicted. A sequence thus never expires in less than 15 minutes, and a chunk with gaps may stay for twice as
//     long.
//   - ForgetAnswered evicts chunks sooner, once their producer has declared that it will not repeat them.
//   - A producer that has sent only one message needs no chunk (single.go). That message also expires after 15 minutes.
//   - A producer with no known sequences is idle. Its floor, which equals its highest sequence, is kept for 24 hours
//     after its last message. While more than a million producers are idle, those idle longest are forgotten after 15
//     minutes.
//
// # Unique keys
//
// A message may carry a unique key (keys.go), which is identified by its topic and its SipHash-128. The key expires at
// the time stamp of its record plus its window (classes.go). Before that, only FreeKey, ForgetKey, TakeKey
// and DropTopic remove it. An expired key can be kept for searches (kept.go), for replacements (replace.go), and because its
// job still holds it (taken.go) or the rule of its tag has a longer time (extend.go).
//
// # Costs and locking
//
// The work per record is bounded. A record adds at most two chunks, and evicts at most four items of each kind. After a
// large jump in a producer's sequences, or after DropTopic, the obsolete items are invisible at once and are freed in
// such steps. ForgetAnswered evicts at most one producer's window, which is about 4,096 chunks. A sweep checks at most
// 128 kept keys.
//
// A chunk takes 392 bytes, which is 25 bytes per sequence if it is full. A key takes 96 bytes. A producer takes 61
// bytes without chunks, and 110 bytes with chunks.
//
// The package has no locks. The caller must hold the journal lock for every use of a Table. Another goroutine may read
// a View without it (snapshot.go).
package dedup

import (
	"fmt"
	"math"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/slab"
)

// Verdict is the result of checking whether a message is a duplicate.
type Verdict uint8

const (
	// Fresh means that the message is not known to be stored, so its record may be applied.
	Fresh Verdict = 0
	// Duplicate means that the message was stored before, at the Place that accompanies the verdict.
	Duplicate Verdict = 1
	// TooOld means that the sequence is at or below its producer's floor, so the table cannot tell whether the message
	// was stored.
	TooOld Verdict = 2
)

// String returns the name of the verdict.
func (v Verdict) String() string {
	switch v {
	case Fresh:
		return "fresh"
	case Duplicate:
		return "duplicate"
	case TooOld:
		return "too old"
	}
	return fmt.Sprintf("verdict %d", uint8(v))
}

// Place holds the queue, offset and id of a stored message.
type Place struct {
	Queue  uint16
	Offset uint64
	ID     codec.MessageID
}

const (
	// maxIdle is the number of idle producers above which they are forgotten after keepMs instead of idleMs.
	maxIdle = 1 << 20

	// window is the maximum distance between a producer's floor and its highest sequence.
	window = 1 << 16
	// keepMs is how long a sequence is remembered. idleMs is how long a producer is remembered after its last message.
	keepMs = 15 * 60 * 1000
	idleMs = 24 * 60 * 60 * 1000

	// evictPerRecord is the maximum number of items of each kind that one record evicts. It exceeds the number that a
	// record can add.
	evictPerRecord = 4
)

// Table holds the recent sequences of all producers and the unique keys of all topics. It is not safe for concurrent
// use.
type Table struct {
	// The following fields track sequences.
	producers *slab.Slab[producer]
	chunks    *slab.Slab[chunk]
	queue     list // eviction queue of all chunks, sorted by queuedMs
	singles   *slab.Slab[single]
	sent      list // singles that hold a message, oldest first
	idle      list // idle singles, in the order in which they are forgotten
	nIdle     int
	sequences int // number of sequences in memory
	maxIdle   int // the constant maxIdle, except in tests
	// The following fields are derived.
	// queueHeadMs caches queuedMs of the first chunk in queue, because every record needs it. It is math.MaxInt64 if
	// the queue is empty.
	queueHeadMs int64
	forest      forest
	byID        map[uint64]uint32 // slot in producers, by producer id
	// singleIndex finds the slot in singles for a producer id.
	singleIndex index
	// These fields cache the latest result of findProducer. lastID is 0 if the cache is empty.
	lastID               uint64
	lastSlot, lastSingle uint32

	// The following fields track unique keys.
	topics     *slab.Slab[topicKeys]
	keys       *slab.Slab[key]
	tags       *slab.Slab[keyTag] // allocated and freed together with keys, so both have the same indexes
	jobs       *slab.Slab[storedJob]
	liveKeys   int // number of keys, excluding kept ones and those of dropped topics
	taggedKeys int // keys that have a tag
	kept       keptKeys
	// The following fields are derived.
	delayed map[uint64]uint32 // slot in keys, by Job.Number
	index   index
	expiry  []topicExpiry     // min-heap of the topics that have keys (heap.go)
	byTopic map[uint32]uint32 // slot in topics, by topic id
	// firstDropped heads the list of dropped topics whose keys have not been freed yet. No lookup finds those keys.
	firstDropped  uint32
	evictions     uint32
	prefetched    uint32 // keeps the compiler from omitting the reads of prefetchChains
	lastTopic     uint32 // topic id of the latest lookup
	lastTopicSlot uint32 // slot of lastTopic, or 0 if the cache is empty

	loading      codec.RowKind     // kind of the latest snapshot row, or 0 if no snapshot is being loaded
	loadingClass codec.KeyClassRow // the latest such row
	loadedKey    uint32            // the key of the latest row, or 0 if the table has skipped it

	// OnViolation, if not nil, is called when the precondition of a record does not hold. The record is ignored and
	// counted in Violations.
	OnViolation func(what string)
	violations  uint64
}

// New returns an empty table.
func New() *Table {
	return &Table{
		producers:   slab.New[producer](),
		chunks:      slab.New[chunk](),
		singles:     slab.New[single](),
		maxIdle:     maxIdle,
		queueHeadMs: math.MaxInt64,
		forest:      newForest(),
		byID:        map[uint64]uint32{},
		topics:      slab.New[topicKeys](),
		keys:        slab.New[key](),
		tags:        slab.New[keyTag](),
		jobs:        slab.New[storedJob](),
		delayed:     map[uint64]uint32{},
		index:       newIndex(2),
		singleIndex: newIndex(1),
		byTopic:     map[uint32]uint32{},
	}
}

// Age evicts expired items on behalf of a record that has neither a sequence nor a key. Without it, nothing would
// expire while all sends are refused for lack of room.
func (t *Table) Age(wallMs int64) {
	t.evictSequences(wallMs)
	t.evictKeys(wallMs)
	t.freeDroppedKeys()
}

// Sequences returns the number of sequences in memory. A sequence at or below its producer's floor counts until its
// chunk is freed.
func (t *Table) Sequences() int { return t.sequences }

// Chunks returns the number of allocated chunks. Each holds up to 16 consecutive sequences of one producer.
func (t *Table) Chunks() int { return t.chunks.Len() }

// Producers returns the number of remembered producers, including idle ones.
func (t *Table) Producers() int { return t.producers.Len() + t.singles.Len() }

// Busy returns the number of producers that count against the limit of ProducerRoom: those with known sequences, plus
// the idle ones in excess of a million.
func (t *Table) Busy() int { return t.Producers() - min(t.nIdle, t.maxIdle) }

// ProducerRoom returns 0 if a message of producer id can be stored at wallMs while at most limit producers may be busy.
// Otherwise it returns how many milliseconds to wait until there may be room.
func (t *Table) ProducerRoom(id uint64, wallMs int64, limit int) (waitMs int64) {
	if t.Busy() < limit {
		return 0
	}
	if slot, singleSlot := t.findProducer(id); slot != 0 || singleSlot != 0 && !t.singles.At(singleSlot).idle() {
		return 0
	}
	first := t.sent.head
	if t.nIdle > t.maxIdle {
		first = t.idle.head
	}
	if first != 0 { // if it has expired, the new record evicts it
		return max(0, t.singles.At(first).wallMs()+keepMs-wallMs)
	}
	return max(1, min(t.queueHeadMs, wallMs)+keepMs-wallMs)
}

// Keys returns the number of unique keys of all existing topics, including expired keys that are taken or have not been
// evicted yet.
func (t *Table) Keys() int { return t.liveKeys + t.kept.taken }

// Violations returns the number of records whose precondition did not hold.
func (t *Table) Violations() uint64 { return t.violations }

func (t *Table) violate(format string, args ...any) {
	t.violations++
	if t.OnViolation != nil {
		t.OnViolation(fmt.Sprintf(format, args...))
	}
}
