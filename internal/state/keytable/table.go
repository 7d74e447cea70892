// Package keytable decides whether a key may start a message, and if not, when. It holds the rules of groups (order,
// fairness, limits and rates), and the messages that wait for their keys.
//
// A key is the hash of an order key within one group. It is active while it has leased, requeued, blocked or dead
// messages, and then has one key queue for each cursor in which it has them. A blocked message has never been
// delivered. The cursor has passed it, so it holds up no other key, and it takes 9 bytes (blocked.go). A key queue is
// open while it has a message to deliver and its key may start one. Pops take messages from the open key queues
// (open.go), which take turns (fair.go).
//
// The package knows no leases, sessions or receipts. Its owner, lease.Table, registers the cursors of groups that have
// rules (cursors.go), and reports each change of a message that has a key (messages.go, ready.go, blocked.go). The
// package calls back only through Owner and Links. The owner names a cursor and a key queue by the nonzero indexes that
// AddCursor and Join return. Other packages read the table, and name a queue by its subscription's slot and its number.
//
// These invariants hold between two records:
//
//   - roomOfKey alone decides what an active key may start, and refreshKey opens and closes its key queues accordingly.
//     Every change of an input of roomOfKey is followed by refreshKey, by a timer, or by a recheck in Advance.
//   - The counters of a key queue equal the numbers of its messages in each state, and no key queue is empty.
//   - No period contains more starts than a Rate allows, apart from leases that return to a running handler.
//   - A key without messages is forgotten once its rate no longer delays a start (idle.go).
//   - Only records change the state that Hash and View report. Timers, the open key queues, their order and the order
//     of ready messages are derived, and may differ between the nodes of a cluster.
//
// The package has no locks and reads no clock. Another goroutine may read a View.
package keytable

import (
	"fmt"

	"github.com/leasemq/leasemq/internal/container/radix"
	"github.com/leasemq/leasemq/internal/container/rowmap"
	"github.com/leasemq/leasemq/internal/container/slab"
	"github.com/leasemq/leasemq/internal/container/timingwheel"
	"github.com/leasemq/leasemq/internal/state/bookings"
)

// Owner is what a Table needs from the table of leases. No method may change the Table.
type Owner interface {
	// NowMs returns the lease clock at the latest tick.
	NowMs() int64
	// Subs returns the slots of a group's subscriptions, sorted by subscription id.
	Subs(group uint32) []uint32
	// Leased returns the number of a group's leases.
	Leased(group uint32) int
	// LevelQueues returns the number of queues per priority level of a topic, or 0 if it has no priorities.
	LevelQueues(topic uint32) uint16
	// KeyOpened is called when a key may start a message of a queue.
	KeyOpened(slot uint32, queue uint16)
	// RateOpened is called for each subscription of a group when a limit of the whole group allows another start.
	RateOpened(slot uint32)
	// Violation is called when a precondition of a record does not hold. The Table ignores that part of the record.
	Violation(what string)
}

// Table holds the rules and the keys of all groups. It is not safe for concurrent use.
type Table struct {
	owner Owner
	links Links

	// Bookings holds what groups and keys have used of their budgets (budget.go).
	Bookings    *bookings.Table
	numBudgeted int // the groups for which HasBudgets is true

	keyedGroups   map[uint32]*keyedGroup // by group id
	keyLimits     int                    // keys that have their own limit
	keyLimitBytes int64                  // total length of those keys
	keys          rowmap.Map[activeKey, *activeKey]
	holds         keyHolds

	windows          map[groupKey]keyWindow // of the keys whose rates allow a burst; nil if there is none
	numWindowEntries int
	numCountedSince  int // the times in keyedGroup.countedSinceMs that are not 0

	// grantedMs is the lease clock at the latest GRANT_BY_KEY. After a restart, the clock is at least this value.
	grantedMs int64

	cursors    *slab.Slab[cursor]
	keyQueues  *slab.Slab[keyQueue]
	keyMembers rowmap.Map[keyMember, *keyMember]
	index      radix.Index             // the trees of blocked messages
	farLinks   map[messagePlace]uint64 // links between blocked messages that are far apart (blocked.go)
	blocked    int

	// The remaining fields are derived.
	subs             []subscription // by slot
	idleKeys         idleKeys
	numIdleKeys      map[uint32]int      // by group id
	lapsedKeys       []idleKey           // oldest first
	keyWheel         *timingwheel.Wheel  // fires when the rate of a key allows its next start
	recheckKeysBelow uint32              // Advance must still refresh the keys below this index
	timedPauses      map[groupKey]uint64 // OwnLimit.PauseEndMs of the keys whose pause has an end
	scanPausesAtMs   uint64              // EndedPauses has no work before this time
	loadedLeasesMs   map[uint32]int64    // by key: see NoteLoadedLease
	rankHeads        map[uint32][]uint32 // by cursor: the first open keyQueue of each rank above 0 (fair.go)
	yielding         yieldingMessages
	turns            uint32 // how often a keyQueue has opened or had its turn
}

// New returns an empty table.
func New(owner Owner, links Links) *Table {
	t := &Table{
		owner:       owner,
		links:       links,
		keyedGroups: map[uint32]*keyedGroup{},
		keys:        rowmap.New[activeKey](),
		holds:       newKeyHolds(),
		cursors:     slab.New[cursor](),
		keyQueues:   slab.New[keyQueue](),
		keyMembers:  rowmap.New[keyMember](),
		index:       radix.New(),
		farLinks:    map[messagePlace]uint64{},
		numIdleKeys: map[uint32]int{},
		timedPauses: map[groupKey]uint64{},
		keyWheel:    timingwheel.New(0),
		rankHeads:   map[uint32][]uint32{},
	}
	t.Bookings = bookings.New(bookingsOwner{t})
	return t
}

func (t *Table) violate(format string, args ...any) { t.owner.Violation(fmt.Sprintf(format, args...)) }

// NextTimer returns a lower bound of the lease-clock time at which Advance or DueKeyHolds has work. ok is false if no
// timer is set.
func (t *Table) NextTimer() (atMs int64, ok bool) {
	if t.recheckKeysBelow > 1 {
		return t.owner.NowMs(), true
	}
	atMs, ok = t.holds.wheel.Next()
	if keyMs, any := t.keyWheel.Next(); any && (!ok || keyMs < atMs) {
		atMs, ok = keyMs, true
	}
	if budgetMs, any := t.Bookings.NextTimer(); any && (!ok || budgetMs < atMs) {
		atMs, ok = budgetMs, true
	}
	return atMs, ok
}

// recheckAllKeys makes Advance refresh every key, for example because the rules of a group have changed.
func (t *Table) recheckAllKeys() { t.recheckKeysBelow = t.keys.Rows.End() }

// Advance refreshes up to limit keys whose rate timer has fired, and up to limit keys on behalf of recheckAllKeys.
// It also removes idle keys, and reports whether work remains.
func (t *Table) Advance(nowMs int64, limit int) (more bool) {
	more = t.keyWheel.Advance(nowMs, limit, t.refreshKey)
	more = t.forgetIdleKeys(nowMs, limit) || more
	more = t.Bookings.Advance(limit) || more
	for ; limit > 0 && t.recheckKeysBelow > 1; limit-- {
		if t.recheckKeysBelow--; t.keys.Rows.Used(t.recheckKeysBelow) {
			t.refreshKey(t.recheckKeysBelow)
		}
	}
	return more || t.recheckKeysBelow > 1
}
