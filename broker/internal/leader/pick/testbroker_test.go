package pick

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

const (
	subID, groupID, topicID, epoch = 1, 1, 1, 1

	plenty   = 1 << 20
	logStart = 1000
)

// testBroker plays the leader in a scenario. It applies each plan to a real lease table, and marks a queue active after
// the same events as the leader.
type testBroker struct {
	t      *testing.T
	pos    string
	output strings.Builder
	met    Hold

	table  *lease.Table
	picker Picker
	turns  Turns
	terms  Terms
	limits testLimits
	queues [][]*testJob
	active []bool
	jobs   map[string]*testJob
	grants uint32 // each grant has its own session, with this number as its slot
}

type testLimits struct {
	unsettled, perQueue, blocked int
	sortable                     int // how many jobs a fair group may have sorted
	record                       RecordSize
	shortOfMemory, noNewKeys     bool
}

type testJob struct {
	Place
	name    string
	entry   consumequeue.Entry
	verdict Verdict
	token   uint64 // of its latest grant
}

func newTestBroker(t *testing.T, pos string, header *command) *testBroker {
	b := &testBroker{t: t, pos: pos, table: lease.New(), jobs: map[string]*testJob{}}
	b.terms = Terms{Group: groupID, NowMs: 1000, LogStart: logStart, LogEnd: logStart}
	b.terms.MaxInFlight = plenty
	n := header.number("queues", 1)
	if header.flag("priorities") {
		b.terms.LevelQueues, n = uint16(n), n*protocol.PriorityLevels
	}
	b.queues, b.active = make([][]*testJob, n), make([]bool, n)
	b.table.OnViolation = func(what string) { b.fatalf("a record is invalid: %s", what) }
	b.table.OnReady = func(_ uint32, queue uint16) { b.active[queue] = true }
	b.table.LevelQueues = func(uint32) uint16 { return b.terms.LevelQueues }
	b.table.StartEpoch(epoch, 0)
	b.table.Subscribe(&codec.Subscribe{Sub: subID, Group: groupID, Topic: topicID, Starts: make([]uint64, n)})
	b.terms.Sub, _ = b.table.Subs.SlotOf(subID)
	header.name = "limits" // the defaults
	b.run(header)
	return b
}

func (b *testBroker) fatalf(format string, args ...any) {
	b.t.Fatalf("%s: %s\noutput so far:\n%s", b.pos, fmt.Sprintf(format, args...), b.output.String())
}

func (b *testBroker) Active(queue uint16) bool { return b.active[queue] }
func (b *testBroker) End(queue uint16) uint64  { return uint64(len(b.queues[queue])) }

func (b *testBroker) Entry(queue uint16, offset uint64) (consumequeue.Entry, Verdict) {
	return b.queues[queue][offset].entry, b.queues[queue][offset].verdict
}

func (b *testBroker) markAllActive() {
	for q := range b.active {
		b.active[q] = true
	}
}

func (b *testBroker) job(name string) *testJob {
	if b.jobs[name] == nil {
		b.fatalf("job %s was not sent", name)
	}
	return b.jobs[name]
}

func (b *testBroker) setRules(rules keytable.Rules, maxInFlight int) {
	b.table.SetKeyRules(groupID, rules, 0)
	b.terms.Ordered, b.terms.Fair, b.terms.MaxInFlight = rules.Ordered, rules.Fair, maxInFlight
	b.markAllActive()
}

func (b *testBroker) send(queue uint16, size int, names []string) {
	for _, name := range names {
		j := &testJob{Place: Place{queue, b.End(queue)}, name: name}
		j.entry = consumequeue.Entry{Position: b.terms.LogEnd, Size: uint32(size)}
		b.terms.LogEnd += uint64(size)
		if key := strings.TrimRight(name, "0123456789"); key != "" {
			j.entry.OrderHash = codec.TagHash(key)
		}
		b.queues[queue], b.jobs[name], b.active[queue] = append(b.queues[queue], j), j, true
	}
}

func (b *testBroker) setIndex(state string, names []string) {
	verdict, ok := map[string]Verdict{
		"ok": Deliverable, "unloaded": NotLoaded, "lost": EntryLost, "filtered": Filtered, "removed": Removed,
		"removed-earlier": Removed,
	}[state]
	if !ok {
		b.fatalf("unknown state %q of an index entry", state)
	}
	for _, name := range names {
		j := b.job(name)
		if j.verdict == EntryLost { // a repair marks the queue active, and a load does not
			b.active[j.Queue] = true
		}
		if j.verdict = verdict; state == "removed-earlier" {
			j.entry.Position = logStart - 1
		}
	}
}

// endLeases ends the leases of jobs as the command how does. A failed job is ready again after afterMs.
func (b *testBroker) endLeases(how string, names []string, afterMs int64) {
	nowMs := b.terms.NowMs
	for _, name := range names {
		j := b.job(name)
		holder := uint32(j.token)
		change := func(kind codec.ChangeKind, atMs int64) {
			b.table.Change(&codec.Change{Sub: subID, Entries: []codec.ChangeEntry{
				{Queue: j.Queue, Offset: j.Offset, Token: j.token, Ordinal: 1, Kind: kind, AtMs: atMs},
			}}, nowMs, holder)
		}
		b.active[j.Queue] = true
		switch how {
		case "ack":
			b.table.Settle(&codec.Settle{Sub: subID, Runs: []codec.SettleRun{
				{Queue: j.Queue, Offset: j.Offset, Count: 1, Token: j.token},
			}}, nowMs)
		case "fail":
			change(codec.ChangeFailed, nowMs+afterMs)
		case "unseen":
			change(codec.ChangeUnseen, 0)
		case "reject":
			change(codec.ChangeRejected, codec.DeadAtMs)
		case "crash":
			var leases []codec.ReleaseEntry
			b.table.HeldBy(holder, func(sub uint32, queue uint16, offset, token uint64, _, _ uint8) {
				leases = append(leases, codec.ReleaseEntry{Sub: sub, Queue: queue, Offset: offset, Token: token, AtMs: nowMs})
			})
			b.table.EndSession(leases, nowMs, holder, true)
		}
	}
}

func (b *testBroker) retry(names []string) {
	rec := codec.Retry{Sub: subID}
	for _, name := range names {
		j := b.job(name)
		rec.Messages = append(rec.Messages, codec.HeldMessage{Queue: j.Queue, Offset: j.Offset, Token: j.token})
	}
	b.table.Retry(&rec, b.terms.NowMs)
}

func (b *testBroker) reset() {
	rec := codec.Reset{Sub: subID}
	for q := range b.queues {
		rec.Queues = append(rec.Queues, codec.NewStart{Queue: uint16(q)})
	}
	b.table.Reset(&rec, b.terms.NowMs, func(uint32, uint16) uint64 { return 0 })
	b.markAllActive()
}

func (b *testBroker) begin(maxJobs, maxBytes int) *Picker {
	terms := b.terms
	terms.Keyed = b.table.Keys.HasKeyRules(groupID)
	terms.MaxJobs, terms.MaxBytes, terms.Record = maxJobs, maxBytes, b.limits.record
	terms.UnsettledPerQueue, terms.UnsettledFree = b.limits.perQueue, b.limits.unsettled-b.table.Unsettled()
	terms.ShortOfMemory, terms.NoNewKeys = b.limits.shortOfMemory, b.limits.noNewKeys
	terms.BlockedFree = b.limits.blocked - b.table.Keys.Parked()
	b.picker.Begin(b.table, b, &terms, &b.turns)
	return &b.picker
}

// pop plans until a plan has a job or makes no progress. It returns the jobs, and the lines that describe the plans.
func (b *testBroker) pop(maxJobs, maxBytes int, emptySession bool) (names []string, details string) {
	b.begin(maxJobs, maxBytes).Pick() // a discarded plan must have no effect
	p := &b.picker
	for more := true; more; {
		b.begin(maxJobs, maxBytes)
		if !(emptySession && p.SuspectWaits() && p.PickSuspect()) && p.PickOrAskToSort() {
			b.begin(0, 0).BlockedFree = b.limits.sortable - b.table.Keys.Parked()
			p.Sort()
			details += b.carryOut("sorted")
			if p.Holds&RecordFull != 0 {
				continue
			}
			b.begin(maxJobs, maxBytes).Pick()
		}
		details += b.carryOut("blocked")
		more = len(p.Rows) == 0 && p.Skipped > 0
	}
	for _, row := range p.Rows {
		names = append(names, b.queues[row.Queue][row.Offset].name)
	}
	for q := range uint16(len(b.queues)) {
		if h := p.HoldsOf(q); h != 0 {
			details += fmt.Sprintf("  queue %d: %s%s\n", q, h, map[bool]string{false: " (inactive)"}[b.active[q]])
		}
	}
	if len(names) == 0 {
		if h, q := b.begin(0, 0).FindBrokerLimit(); h != 0 {
			details += fmt.Sprintf("  reported: %s of queue %d\n", h, q)
		}
		b.checkInactiveQueues()
	}
	return names, details
}

// checkInactiveQueues fails if a pop that got nothing would have got a job from an inactive queue.
func (b *testBroker) checkInactiveQueues() {
	active := slices.Clone(b.active)
	b.markAllActive()
	p := b.begin(1, plenty)
	if p.Pick(); len(p.Rows) > 0 && !active[p.Rows[0].Queue] {
		b.fatalf("queue %d is inactive, but has a job", p.Rows[0].Queue)
	}
	b.active = active
}

// carryOut commits the plan and applies its record. It returns a line for each kind of job that the record does not grant.
func (b *testBroker) carryOut(wordForBlocked string) (details string) {
	p := &b.picker
	b.met |= p.Holds
	p.Commit(&b.turns, func(queue uint16) { b.active[queue] = false })
	for _, at := range p.Lost {
		details += fmt.Sprintf("  to repair: %s\n", b.queues[at.Queue][at.Offset].name)
	}
	if len(p.Runs) == 0 {
		return details
	}
	b.grants++
	byKind := map[codec.RunKind][]string{}
	for _, run := range p.Runs {
		for _, j := range b.queues[run.Queue][run.Offset:][:run.Count] {
			byKind[run.Kind] = append(byKind[run.Kind], j.name)
		}
	}
	for _, row := range p.Rows {
		b.queues[row.Queue][row.Offset].token = epoch<<32 | uint64(b.grants)
	}
	rec := codec.Grant{Sub: subID, Number: b.grants, DeadlineMs: p.NowMs + plenty, Runs: p.Runs}
	if p.HasKeys {
		b.table.GrantByKey(&codec.GrantByKey{Grant: rec, AtMs: p.NowMs, Keys: p.Keys}, epoch, p.NowMs, b.grants)
		b.table.Keys.OpenQueues(p.Sub, func(queue uint16) { b.active[queue] = true })
	} else {
		b.table.Grant(&rec, epoch, p.NowMs, b.grants)
	}
	for _, x := range []struct {
		kind codec.RunKind
		word string
	}{
		{codec.RunJoined, "joined its key"}, {codec.RunParked, wordForBlocked}, {codec.RunKnown, "passed"},
		{codec.RunSkipped, "skipped"}, {codec.RunFiltered, "skipped after a delivery"}, {codec.RunDropped, "dropped"},
	} {
		if names := byKind[x.kind]; len(names) > 0 {
			details += fmt.Sprintf("  %s: %s\n", x.word, strings.Join(names, " "))
		}
	}
	return details
}

func (b *testBroker) Deliverable(queue uint16, offset uint64, n int) (entries []consumequeue.Entry) {
	for _, j := range b.queues[queue][offset:][:n] {
		if j.verdict != Deliverable {
			break
		}
		entries = append(entries, j.entry)
	}
	return entries
}
