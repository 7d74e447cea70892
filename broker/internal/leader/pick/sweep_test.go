package pick

import (
	"fmt"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

const backlogPerQueue = 4 * minSweepBacklog

// newBacklog returns a broker whose queues have each got a backlog, in turns of one batch.
func newBacklog(t *testing.T, queues, batch int) *testBroker {
	const size = 64
	b := newTestBroker(t, t.Name(), &command{numbers: map[string]int{"queues": queues}})
	for i := range queues * backlogPerQueue {
		name := fmt.Sprint(i)
		b.send(uint16(i/batch%queues), size, []string{name})
		b.job(name).entry.Position = uint64(logStart + i*size)
	}
	return b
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

func TestQueuesStayTogetherWhateverTheSizesOfThePops(t *testing.T) {
	random := testsize.Rand(t)
	for _, queues := range []int{2, 8, 64} {
		b, delivered := newBacklog(t, queues, 1), 0
		for delivered < queues*backlogPerQueue {
			asked := sweepShare + random.IntN(256-sweepShare)
			names, _ := b.pop(asked, plenty, false)
			if want := min(asked, queues*backlogPerQueue-delivered); len(names) != want {
				t.Fatalf("%d queues: a pop got %d jobs, want %d", queues, len(names), want)
			}
			delivered += len(names)
			at := b.cursors()
			if slices.Max(at) < backlogPerQueue-minSweepBacklog && slices.Max(at)-slices.Min(at) > sweepShare {
				t.Fatalf("the cursors have drifted apart: %v", at)
			}
		}
	}
}

func TestQueueCatchesUpAfterItsIndexHasLoaded(t *testing.T) {
	b := newBacklog(t, 4, 1)
	b.pop(128, plenty, false)
	b.queues[1][32].verdict = NotLoaded
	b.pop(96, plenty, false)
	b.pop(96, plenty, false)
	b.wantCursors(96, 32, 96, 96)
	b.queues[1][32].verdict = Deliverable
	b.pop(192, plenty, false)
	b.wantCursors(128, 128, 128, 128)
}

func TestSmallPopsLargeJobsAndBatchesAreNotSwept(t *testing.T) {
	singles := newBacklog(t, 4, 1)
	singles.pop(sweepShare-1, plenty, false)
	singles.pop(1, plenty, false)
	singles.wantCursors(sweepShare-1, 1, 0, 0)

	const twoJobs = 2 * 64
	large := newBacklog(t, 4, 1)
	large.pop(256, twoJobs, false)
	large.pop(256, twoJobs, false)
	large.wantCursors(2, 2, 0, 0)

	batches := newBacklog(t, 4, 64)
	batches.pop(256, plenty, false)
	batches.wantCursors(256, 0, 0, 0)
}

func TestSweepDeliversReturnedJobsAndThoseOfAShortQueue(t *testing.T) {
	b := newBacklog(t, 4, 1)
	b.queues[2] = b.queues[2][:sweepShare+1]
	first, _ := b.pop(128, plenty, false)
	b.endLeases("fail", first[sweepShare:sweepShare+2], 0)
	b.table.Advance(b.terms.NowMs, plenty, nil)
	second, _ := b.pop(128, plenty, false)
	for _, name := range []string{first[sweepShare], first[sweepShare+1], b.queues[2][sweepShare].name} {
		if !slices.Contains(second, name) {
			t.Errorf("the pop lacks job %s: %v", name, second)
		}
	}
	if b.active[2] || !b.active[0] || !b.active[1] || !b.active[3] {
		t.Errorf("only the empty queue 2 must be inactive: %v", b.active)
	}
}

func TestLostEntryOfAReturnedJobDoesNotStopItsQueueInASweep(t *testing.T) {
	b := newBacklog(t, 2, 1)
	first, _ := b.pop(64, plenty, false)
	b.endLeases("fail", first[sweepShare:sweepShare+1], 0)
	b.table.Advance(b.terms.NowMs, plenty, nil)
	b.setIndex("lost", first[sweepShare:sweepShare+1])
	b.pop(128, plenty, false)
	b.pop(128, plenty, false)
	b.wantCursors(160, 160)
}

// wantEqualShares fails unless the first n queues have delivered about as many jobs each.
func (b *testBroker) wantEqualShares(n int, slack uint64) {
	b.t.Helper()
	if at := b.cursors()[:n]; slices.Min(at) == 0 || slices.Max(at)-slices.Min(at) > slack {
		b.t.Errorf("the cursors are at %v", at)
	}
}

func (b *testBroker) popAndAck(pops, maxJobs int) {
	for range pops {
		names, _ := b.pop(maxJobs, plenty, false)
		b.endLeases("ack", names, 0)
	}
}

func TestSweepSharesTheRoomBelowTheUnsettledLimit(t *testing.T) {
	for _, room := range []int{10, 40} {
		b := newBacklog(t, 8, 1)
		b.limits.unsettled, b.limits.perQueue = room, room
		b.popAndAck(40, 256)
		b.wantEqualShares(8, sweepShare)
	}
}

func TestEmptyOrShortQueueGivesItsSuccessorNoLead(t *testing.T) {
	for _, jobsPerPop := range []int{0, 1} {
		b := newBacklog(t, 8, 1)
		b.queues[7] = nil
		for i := range 14 {
			b.send(7, 64, []string{fmt.Sprint(plenty + i)}[:jobsPerPop])
			b.popAndAck(1, 192)
		}
		b.wantEqualShares(7, sweepShare)
	}
}

func TestEndlessRetriesDoNotKeepTheTurn(t *testing.T) {
	const poisoned, largeBytes = 8, 2048
	b := newBacklog(t, 4, 1)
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
	const queues, poisoned = 32, sweepShare + 1
	b := newBacklog(t, queues, 1)
	b.limits.perQueue = poisoned
	clear(b.active[1:])
	names, _ := b.pop(poisoned, plenty, false)
	b.markAllActive()
	for range 3 * queues {
		for _, name := range names {
			b.endLeases(map[bool]string{true: "fail", false: "ack"}[b.job(name).Queue == 0], []string{name}, 0)
		}
		b.table.Advance(b.terms.NowMs, plenty, nil)
		names, _ = b.pop(sweepShare, plenty, false)
	}
	if at := b.cursors(); slices.Min(at[1:]) < 2*sweepShare {
		t.Errorf("the cursors are at %v", at)
	}
}

func TestManyRetriesOfOneQueueLeaveAnotherItsWholeTurn(t *testing.T) {
	b := newBacklog(t, 2, 1)
	for range 3 {
		names, _ := b.pop(256, plenty, false)
		b.endLeases("fail", slices.DeleteFunc(names, func(name string) bool { return b.job(name).Queue == 0 }), 1000)
	}
	b.terms.NowMs += 1000
	b.table.Advance(b.terms.NowMs, plenty, nil)
	b.pop(256, plenty, false)
	b.wantCursors(384+256, 384)
}

func TestQueueThatMeetsAFullRecordKeepsItsTurn(t *testing.T) {
	b := newBacklog(t, 5, 1)
	b.limits.record.Skipped = 4 * sweepShare
	for _, j := range slices.Concat(b.queues[:4]...) {
		j.verdict = Filtered
	}
	for range 2 {
		b.begin(256, plenty).Pick()
		b.carryOut("")
	}
	if at := b.cursors(); at[4] == 0 {
		t.Errorf("the cursors are at %v", at)
	}
}

func TestSweepKeepsTheLimitsOfTheAnswerAndOfEachQueue(t *testing.T) {
	b := newBacklog(t, 2, 1)
	b.terms.MaxInFlight = 100
	if names, _ := b.pop(256, 40*64+1, false); len(names) != 40 {
		t.Errorf("an answer with room for 40 jobs has %d", len(names))
	}
	b.pop(256, plenty, false)
	b.wantCursors(100, 100)
}

func TestQueueOfBatchesGetsNoLeadOverSinglySentQueues(t *testing.T) {
	for _, maxJobs := range []int{96, 224} {
		b := newBacklog(t, 8, 1)
		for i, j := range b.queues[0] {
			j.entry.Position = uint64(plenty + i*int(j.entry.Size))
		}
		b.popAndAck(40, maxJobs)
		b.wantEqualShares(8, uint64(maxJobs))
	}
}

func TestQueueOfLargeJobsTakesNoMorePopsThanTheOthers(t *testing.T) {
	const queues, rounds, maxJobs = 8, 4, 256
	for _, x := range []struct{ jobs, bytes int }{{100, plenty / 4}, {backlogPerQueue, plenty / 40}} {
		b := newBacklog(t, queues, 1)
		b.queues[1] = b.queues[1][:x.jobs]
		for _, j := range b.queues[1] {
			j.entry.Size = uint32(x.bytes)
		}
		b.popAndAck(1+rounds*queues, maxJobs)
		if at := b.cursors(); slices.Min(at[2:]) < rounds*maxJobs {
			t.Errorf("%+v: the cursors are at %v", x, at)
		}
	}
}

func TestJobsThatKeepReturningDoNotSlowTheBacklog(t *testing.T) {
	const queues, polling, pops, maxJobs = 8, 200, 32, 256
	b, done := newBacklog(t, queues, 1), 0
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

func TestSweepResumesAfterARoundOfWholePops(t *testing.T) {
	b := newBacklog(t, 4, 1)
	b.queues[0][1].entry.Position = b.queues[0][0].entry.Position + 64
	b.popAndAck(4, 128)
	b.wantCursors(128, 128, 128, 128)
	b.popAndAck(1, 128)
	b.wantCursors(160, 160, 160, 160)
}

func TestPopOfShortQueuesReadsOnlyThoseThatFillIt(t *testing.T) {
	b := newBacklog(t, 16, 1)
	for q := range b.queues {
		b.queues[q] = b.queues[q][:100]
	}
	b.pop(256, plenty, false)
	if got := b.picker.touched; len(got) != 3 {
		t.Errorf("the pop has read the queues %v", got)
	}
}
