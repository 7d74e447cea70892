package pick

import (
	"fmt"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// testdata/backlogs has the rules of a sweep. The tests here need random choices, failures or many queues.

const backlogPerQueue, backlogJobBytes = 2048, 1024

// sendBacklog sends jobs to the queues in rotation. Each queue has that many keys of its own.
func (b *testBroker) sendBacklog(jobs, keys int, queues ...uint16) {
	for i := range jobs {
		queue, key := queues[i%len(queues)], ""
		if keys > 0 {
			key = fmt.Sprintf("q%dk%d-", queue, b.End(queue)%uint64(keys))
		}
		b.send(queue, backlogJobBytes, []string{fmt.Sprint(key, plenty+len(b.jobs))})
	}
}

func (b *testBroker) age() { b.terms.LogEnd += 1 << 30 }

// newBacklog returns a broker whose queues have equal, old backlogs.
func newBacklog(t *testing.T, queues int) *testBroker {
	b := newTestBroker(t, t.Name(), &command{numbers: map[string]int{"queues": queues}})
	var all []uint16
	for q := range uint16(queues) {
		all = append(all, q)
	}
	b.sendBacklog(queues*backlogPerQueue, 0, all...)
	b.age()
	return b
}

// drain pops, and acks the jobs of all queues but kept. It returns how many jobs each queue has delivered.
func (b *testBroker) drain(pops, maxJobs, kept int) (delivered []int) {
	delivered = make([]int, len(b.queues))
	for range pops {
		names, _ := b.pop(maxJobs, plenty, false)
		for _, name := range names {
			queue := b.job(name).Queue
			delivered[queue]++
			if int(queue) != kept {
				b.endLeases("ack", []string{name}, 0)
			}
		}
	}
	return delivered
}

func (b *testBroker) popAndAck(pops, maxJobs int) { b.drain(pops, maxJobs, -1) }

// cursorDistance returns the bytes of log between the foremost and the hindmost cursor that has unread jobs.
func (b *testBroker) cursorDistance() uint64 {
	var positions []uint64
	for q, offset := range b.cursors() {
		if offset < b.End(uint16(q)) {
			positions = append(positions, b.queues[q][offset].entry.Position)
		}
	}
	if len(positions) == 0 {
		return 0
	}
	return slices.Max(positions) - slices.Min(positions)
}

// cursors returns the offset of the first unread job of each queue.
func (b *testBroker) cursors() (offsets []uint64) {
	for q := range uint16(len(b.queues)) {
		offsets = append(offsets, b.table.Position(b.terms.Sub, q).Next)
	}
	return offsets
}

func (b *testBroker) wantCursors(want ...uint64) {
	b.t.Helper()
	if got := b.cursors(); !slices.Equal(got, want) {
		b.t.Errorf("the cursors are at %v, want %v", got, want)
	}
}

// wantEqualShares fails unless the first n queues have delivered about as many jobs each.
func (b *testBroker) wantEqualShares(n int, slack uint64) {
	b.t.Helper()
	if at := b.cursors()[:n]; slices.Min(at) == 0 || slices.Max(at)-slices.Min(at) > slack {
		b.t.Errorf("the cursors are at %v", at)
	}
}

func TestUnevenQueuesStayTogetherWhateverTheSizesOfThePops(t *testing.T) {
	const heaviest = 4 // times the jobs of the lightest queue
	random := testsize.Rand(t)
	for _, queues := range []int{2, 8, 2 * maxSweepQueues} {
		b := newTestBroker(t, t.Name(), &command{numbers: map[string]int{"queues": queues}})
		var rotation []uint16
		for q := range queues {
			rotation = append(rotation, slices.Repeat([]uint16{uint16(q)}, 1+q%2*(heaviest-1))...)
		}
		const rounds = 2 * minBacklogJobs
		b.sendBacklog(rounds*len(rotation), 0, rotation...)
		b.age()
		lightShareBytes := uint64(maxShare * len(rotation) * backlogJobBytes)
		for b.cursors()[0] < rounds-minBacklogJobs-2*maxShare {
			asked := minSweepPop + random.IntN(256)
			if names, _ := b.pop(asked, plenty, false); len(names) != asked {
				t.Fatalf("%d queues: a pop got %d jobs, want %d", queues, len(names), asked)
			}
			if b.cursorDistance() > 3*lightShareBytes {
				t.Fatalf("the cursors have drifted apart: %v", b.cursors())
			}
		}
	}
}

func TestSweepsDeliverEachJobAndKeepTheOrderOfKeys(t *testing.T) {
	random := testsize.Rand(t)
	for _, ordered := range []bool{false, true} {
		const jobs = 7 * 2 * minBacklogJobs
		b := newTestBroker(t, t.Name(), &command{numbers: map[string]int{"queues": 3}})
		b.setRules(keytable.Rules{Ordered: ordered, PerKey: keytable.Unlimited}, 150)
		b.limits.record.Skipped = 64
		b.sendBacklog(jobs, 60, 0, 0, 0, 0, 1, 1, 2)
		b.age()
		var leased []string
		latest, done := map[uint64]uint64{}, map[string]bool{}
		for len(done) < jobs {
			names, _ := b.pop(1+random.IntN(256), plenty, false)
			if len(names)+len(leased) == 0 {
				t.Fatalf("ordered %v: only %d jobs were delivered", ordered, len(done))
			}
			for _, name := range names {
				j := b.job(name)
				sameKey := func(other string) bool { return b.job(other).entry.OrderHash == j.entry.OrderHash }
				if done[name] || ordered && (j.Offset < latest[j.entry.OrderHash] || slices.ContainsFunc(leased, sameKey)) {
					t.Fatalf("ordered %v: job %s is repeated or out of order", ordered, name)
				}
				latest[j.entry.OrderHash], leased = j.Offset, append(leased, name)
			}
			leased = slices.DeleteFunc(leased, func(name string) bool {
				if random.IntN(2) == 0 {
					return false
				}
				how := "ack"
				if random.IntN(20) == 0 {
					how = []string{"fail", "unseen"}[random.IntN(2)]
				} else {
					done[name] = true
				}
				b.endLeases(how, []string{name}, 0)
				return true
			})
			b.table.Advance(b.terms.NowMs, plenty, nil)
		}
	}
}

func TestQueueCatchesUpAfterItsIndexHasLoaded(t *testing.T) {
	b := newBacklog(t, 4)
	b.queues[1][32].verdict = NotLoaded
	b.pop(320, plenty, false)
	b.wantCursors(96, 32, 96, 96)
	b.queues[1][32].verdict = Deliverable
	b.pop(320, plenty, false)
	b.wantCursors(160, 160, 160, 160)
}

func TestSweepLeavesOnlyItsEmptyQueuesInactive(t *testing.T) {
	b := newBacklog(t, 3)
	b.queues[0] = b.queues[0][:1]
	b.pop(257, plenty, false)
	b.wantCursors(1, 128, 128)
	if !slices.Equal(b.active, []bool{false, true, true}) {
		t.Errorf("only the empty queue 0 must be inactive: %v", b.active)
	}
}

func TestLostEntryOfAReturnedJobDoesNotStopItsQueueInASweep(t *testing.T) {
	b := newBacklog(t, 2)
	first, _ := b.pop(256, plenty, false)
	b.endLeases("fail", first[maxShare:maxShare+1], 0)
	b.table.Advance(b.terms.NowMs, plenty, nil)
	b.setIndex("lost", first[maxShare:maxShare+1])
	b.popAndAck(2, 256)
	b.wantCursors(384, 384)
}

func TestReturnedJobsTakeOnlyEverySecondTurnOfAnOldBacklog(t *testing.T) {
	const maxJobs = 256
	b := newBacklog(t, 2)
	for range 10 {
		names, _ := b.pop(maxJobs, plenty, false)
		b.endLeases("fail", names, 0)
		b.table.Advance(b.terms.NowMs, plenty, nil)
	}
	if at := b.cursors(); at[0]+at[1] < 5*maxJobs {
		t.Errorf("the cursors are at %v", at)
	}
}

func TestSweepSharesTheRoomBelowTheUnsettledLimit(t *testing.T) {
	for _, room := range []int{10, 40} {
		b := newBacklog(t, 8)
		b.limits.unsettled, b.limits.perQueue = room, room
		b.popAndAck(40, 256)
		b.wantEqualShares(8, maxShare)
	}
}

func TestEmptyOrShortQueueGivesItsSuccessorNoLead(t *testing.T) {
	for _, jobsPerPop := range []int{0, 1} {
		b := newBacklog(t, 8)
		b.queues[7] = nil
		for i := range 14 {
			b.send(7, 64, []string{fmt.Sprint(i)}[:jobsPerPop])
			b.popAndAck(1, 192)
		}
		b.wantEqualShares(7, maxShare)
	}
}

func TestEndlessRetriesDoNotKeepTheTurn(t *testing.T) {
	const poisoned, largeBytes = 8, 32 * backlogJobBytes
	b := newBacklog(t, 4)
	b.limits.perQueue = poisoned
	for _, j := range b.queues[0][:poisoned] {
		j.entry.Size = largeBytes
	}
	first, _ := b.pop(poisoned, plenty, false)
	b.endLeases("fail", first, 0)
	for range 100 {
		b.table.Advance(b.terms.NowMs, plenty, nil)
		names, _ := b.pop(256, 2*largeBytes, false)
		for _, name := range names {
			b.endLeases(map[bool]string{true: "fail", false: "ack"}[slices.Contains(first, name)], []string{name}, 0)
		}
	}
	if at := b.cursors(); slices.Min(at[1:]) < 25*poisoned {
		t.Errorf("the cursors are at %v", at)
	}
}

func TestRetriesThatFillEachPopDoNotKeepTheTurn(t *testing.T) {
	const queues, poisoned = 32, maxShare + 1
	b := newBacklog(t, queues)
	b.limits.perQueue = poisoned
	clear(b.active[1:])
	names, _ := b.pop(poisoned, plenty, false)
	b.markAllActive()
	for range 3 * queues {
		for _, name := range names {
			b.endLeases(map[bool]string{true: "fail", false: "ack"}[b.job(name).Queue == 0], []string{name}, 0)
		}
		b.table.Advance(b.terms.NowMs, plenty, nil)
		names, _ = b.pop(maxShare, plenty, false)
	}
	if at := b.cursors(); slices.Min(at[1:]) < 2*maxShare {
		t.Errorf("the cursors are at %v", at)
	}
}

func TestFilteredQueuesThatFillEachRecordDoNotKeepTheTurn(t *testing.T) {
	b := newBacklog(t, 5)
	b.limits.record.Skipped = 4 * maxShare
	for _, j := range slices.Concat(b.queues[:4]...) {
		j.verdict = Filtered
	}
	for range 5 {
		b.begin(256, plenty).Pick()
		b.carryOut("")
	}
	if at := b.cursors(); at[4] == 0 {
		t.Errorf("the cursors are at %v", at)
	}
}

func TestSweepKeepsTheLimitsOfTheAnswerAndOfEachQueue(t *testing.T) {
	b := newBacklog(t, 2)
	b.terms.MaxInFlight = 100
	if names, _ := b.pop(256, 40*backlogJobBytes+1, false); len(names) != 40 {
		t.Errorf("an answer with room for 40 jobs has %d", len(names))
	}
	b.pop(256, plenty, false)
	b.wantCursors(100, 100)
}

func TestJobsThatKeepReturningDoNotSlowTheBacklog(t *testing.T) {
	const queues, polling, pops, maxJobs = 8, 200, 32, 256
	b, done := newBacklog(t, queues), 0
	for range pops {
		names, _ := b.pop(maxJobs, plenty, false)
		for _, name := range names {
			if b.job(name).Offset < polling/queues {
				b.endLeases("fail", []string{name}, 0)
			} else {
				b.endLeases("ack", []string{name}, 0)
				done++
			}
		}
		b.table.Advance(b.terms.NowMs, plenty, nil)
	}
	if want := pops*maxJobs - (1+pops/queues)*polling; done < want { // they run once in each round of whole pops
		t.Errorf("%d jobs are done, want at least %d", done, want)
	}
}

func TestPopOfShortQueuesReadsOnlyThoseThatFillIt(t *testing.T) {
	b := newBacklog(t, 16)
	for q := range b.queues {
		b.queues[q] = b.queues[q][:100]
	}
	b.pop(256, plenty, false)
	if got := b.picker.touched; len(got) != 3 {
		t.Errorf("the pop has read the queues %v", got)
	}
}

func TestQueueOfLargeJobsLeavesTheOthersTheirPartOfTheLog(t *testing.T) {
	const queues, pops = 8, 32
	b := newBacklog(t, queues)
	for _, j := range b.queues[queues-1] {
		j.entry.Size = plenty / 40
	}
	b.popAndAck(pops, 256)
	b.wantEqualShares(queues, 2*maxShare)
}
