package dedup

import (
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// strict returns a table that fails the test on any violation.
func strict(t testing.TB) *Table {
	table := New()
	table.OnViolation = func(what string) { t.Helper(); t.Fatal(what) }
	return table
}

func (t *Table) verdict(producer, sequence uint64) Verdict {
	v, _ := t.CheckSequence(producer, sequence)
	return v
}

func audit(t testing.TB, table *Table) {
	t.Helper()
	if err := table.Audit(); err != nil {
		t.Fatal(err)
	}
}

func TestARepeatedSequenceGetsThePlaceOfTheFirst(t *testing.T) {
	// Given sequence 3 of producer 7, which arrives before 1 and 2.
	table := strict(t)
	table.ApplySequence(7, 3, placeOf(100), 1000)
	// When it is sent again, it is a duplicate, and gets the first place.
	if v, at := table.CheckSequence(7, 3); v != Duplicate || at != placeOf(100) {
		t.Fatalf("%s at %+v", v, at)
	}
	// Then lower sequences of that producer are still fresh, and so is the same sequence of another producer.
	for _, m := range [][2]uint64{{7, 1}, {7, 2}, {7, 4}, {8, 3}} {
		if v := table.verdict(m[0], m[1]); v != Fresh {
			t.Errorf("sequence %d of producer %d is %s", m[1], m[0], v)
		}
	}
}

func TestBelowTheWindowASequenceIsTooOld(t *testing.T) {
	table := strict(t)
	table.ApplySequence(7, 4, placeOf(1), 0)
	table.ApplySequence(7, 5, placeOf(2), 0)
	// When the highest sequence is 65,536 above 4.
	table.ApplySequence(7, 4+window, placeOf(3), 0)
	// Then 4 is too old although it was stored, and so is 3, which was not. 5 is still known, and 6 is still fresh.
	for sequence, want := range map[uint64]Verdict{0: TooOld, 3: TooOld, 4: TooOld, 5: Duplicate, 6: Fresh, 4 + window: Duplicate, 5 + window: Fresh} {
		if v := table.verdict(7, sequence); v != want {
			t.Errorf("sequence %d is %s, want %s", sequence, v, want)
		}
	}
	audit(t, table)
}

// TestAWholeWindowIsKnown checks that exactly the 65,536 sequences that were stored, in any order, are known for 15
// minutes.
func TestAWholeWindowIsKnown(t *testing.T) {
	r := newRand(t)
	table := strict(t)
	first := 1 + r.Uint64N(1<<40)
	order := r.Perm(window)
	for i, k := range order {
		table.ApplySequence(7, first+uint64(k), placeOf(uint64(k)), int64(i)*10*minuteMs/window)
	}
	audit(t, table)
	table.Age(15*minuteMs - 1)
	for k := range uint64(window) {
		if v, at := table.CheckSequence(7, first+k); v != Duplicate || at != placeOf(k) {
			t.Fatalf("sequence %d is %s at %+v", k, v, at)
		}
	}
	if v := table.verdict(7, first+window); v != Fresh || table.Sequences() != window {
		t.Fatalf("the next is %s, %d are known", v, table.Sequences())
	}
	// When twice that time has passed, with messages from another producer.
	for n := range int64(2 * window / perChunk) {
		table.ApplySequence(8, uint64(n+1), placeOf(1), 31*minuteMs+n/100)
	}
	// Then all of them are too old, and their memory is free.
	for _, k := range []uint64{0, 1, window / 2, window - 1} {
		if v := table.verdict(7, first+k); v != TooOld {
			t.Errorf("sequence %d is %s", k, v)
		}
	}
	if v := table.verdict(7, first+window); v != Fresh || table.Sequences() != 2*window/perChunk {
		t.Fatalf("the next is %s, %d are known", v, table.Sequences())
	}
	audit(t, table)
}

// TestNoAnswerIsWrong checks that, whatever is evicted, a stored sequence is never Fresh and an unstored one is never a
// Duplicate. Within the limits, a recent sequence in the window is always known.
func TestNoAnswerIsWrong(t *testing.T) {
	r := newRand(t)
	for round, limit := range []int{0, 200, 5000} {
		table := strict(t)
		type stored struct {
			place Place
			atMs  int64
		}
		known := map[[2]uint64]stored{}
		highest := map[uint64]uint64{}
		nowMs, tooOld := int64(0), 0
		for n := range uint64(60_000) {
			nowMs += r.Int64N(100)
			producer := 1 + r.Uint64N(5)
			sequence := highest[producer] + 1
			switch r.IntN(8) {
			case 0, 1:
				sequence -= min(sequence, r.Uint64N(300))
			case 2:
				sequence -= min(sequence, r.Uint64N(2*window))
			case 3:
				sequence += r.Uint64N(500) >> r.IntN(10)
			}
			v, at := table.CheckSequence(producer, sequence)
			was, ok := known[[2]uint64{producer, sequence}]
			switch {
			case v == Duplicate && (!ok || at != was.place), v == Fresh && ok:
				t.Fatalf("round %d: sequence %d of producer %d is %s at %+v; stored: %t at %+v", round, sequence, producer, v, at, ok, was.place)
			case v == TooOld && limit == 0 && ok && nowMs-was.atMs < 15*minuteMs && sequence+window > highest[producer]:
				t.Fatalf("round %d: sequence %d of producer %d is too old after %d ms, the highest is %d", round, sequence, producer, nowMs-was.atMs, highest[producer])
			case v == TooOld:
				tooOld++
			case v == Fresh:
				table.ApplySequence(producer, sequence, placeOf(n), nowMs)
				for limit > 0 && table.Sequences() > limit {
					table.ForgetSequences(1)
				}
				known[[2]uint64{producer, sequence}] = stored{placeOf(n), nowMs}
				highest[producer] = max(highest[producer], sequence)
			}
		}
		audit(t, table)
		if limit > 0 && table.Sequences() > limit || tooOld == 0 {
			t.Fatalf("round %d: %d sequences, %d answers too old", round, table.Sequences(), tooOld)
		}
	}
}

// TestAYoungChunkBelowAnOldOne checks that an old chunk is not evicted before a younger chunk below it, because
// eviction raises the floor.
func TestAYoungChunkBelowAnOldOne(t *testing.T) {
	table := strict(t)
	table.ApplySequence(7, 100, placeOf(1), 0)
	table.ApplySequence(7, 5, placeOf(2), 10*minuteMs)
	table.Age(20 * minuteMs)
	if v := table.verdict(7, 5); v != Duplicate {
		t.Fatalf("after ten minutes sequence 5 is %s", v)
	}
	table.Age(26 * minuteMs)
	table.Age(36 * minuteMs)
	if a, b := table.verdict(7, 5), table.verdict(7, 100); a != TooOld || b != TooOld || table.Sequences() != 0 {
		t.Fatalf("when both are old they are %s and %s", a, b)
	}
	if v := table.verdict(7, 101); v != Fresh {
		t.Fatalf("the next sequence is %s", v)
	}
	audit(t, table)
}

// TestForgetSequences checks that the oldest chunks are evicted whatever their age, and that their sequences become
// TooOld.
func TestForgetSequences(t *testing.T) {
	table := strict(t)
	for n := range uint64(4) {
		for sequence := uint64(16); sequence < 32; sequence++ {
			table.ApplySequence(1+n, sequence, placeOf(sequence), 0)
		}
	}
	table.ForgetSequences(1)
	if n, v, kept := table.Sequences(), table.verdict(1, 31), table.verdict(2, 16); n != 48 || v != TooOld || kept != Duplicate {
		t.Fatalf("%d sequences; the oldest is %s, the next %s", n, v, kept)
	}
	audit(t, table)
	// One idle producer is remembered for a day, and the others only for as long as their messages could be repeated.
	table.maxIdle = 1
	table.ForgetSequences(100)
	table.Age(15*minuteMs - 1)
	if v := table.verdict(2, 20); table.Sequences()+table.Chunks() != 0 || table.Busy() != 3 || v != TooOld {
		t.Fatalf("%d sequences of %d producers are left; one is %s", table.Sequences(), table.Busy(), v)
	}
	audit(t, table)
	table.Age(15 * minuteMs)
	if v := table.verdict(2, 20); table.Busy() != 0 || table.Producers() != 1 || v != Fresh {
		t.Fatalf("%d producers are left; a sequence is %s", table.Producers(), v)
	}
	audit(t, table)
}

// TestAProducerWithASingleMessage checks that a single behaves like any other producer, whatever it sends next.
func TestAProducerWithASingleMessage(t *testing.T) {
	for _, next := range []uint64{1, 4, 6, 17, 5 + window, 100_000} {
		table := strict(t)
		table.ApplySequence(7, 5, placeOf(1), 1000)
		if table.chunks.Len() != 0 {
			t.Fatal("a single message takes a chunk")
		}
		table.ApplySequence(7, next, placeOf(2), 2000)
		want := Duplicate
		if next >= 5+window {
			want = TooOld
		}
		if v, at := table.CheckSequence(7, 5); v != want || v == Duplicate && at != placeOf(1) {
			t.Errorf("behind sequence %d the first is %s at %+v", next, v, at)
		}
		if v, at := table.CheckSequence(7, next); v != Duplicate || at != placeOf(2) {
			t.Errorf("sequence %d is %s at %+v", next, v, at)
		}
		audit(t, table)
	}
}

// TestMemoryOfSingleMessages checks that 8 million producers with one recent message each take 64 bytes each.
func TestMemoryOfSingleMessages(t *testing.T) {
	const most = 64
	producers := uint64(testsize.Choose(1_000_000, 1_000_000, 8_000_000))
	before := heap()
	table := strict(t)
	for n := range producers {
		table.ApplySequence(n*0x9e3779b97f4a7c15+1, 1, placeOf(n), int64(n)*14*minuteMs/int64(producers))
	}
	each := float64(heap()-before) / float64(producers)
	t.Logf("%.1f bytes a producer", each)
	if each > most || table.Busy() != int(producers) {
		t.Errorf("%d producers take %.1f bytes each, want %d at most", table.Busy(), each, most)
	}
	if v, at := table.CheckSequence(1, 1); v != Duplicate || at != placeOf(0) {
		t.Errorf("the first message is %s at %+v", v, at)
	}
}

// heap returns the number of live heap bytes.
func heap() uint64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

func TestAProducerIsRememberedForADay(t *testing.T) {
	table := strict(t)
	table.ApplySequence(7, 50, placeOf(1), 0)
	table.Age(15 * minuteMs)
	table.Age(24*hourMs - 1)
	if v := table.verdict(7, 50); v != TooOld || table.Producers() != 1 {
		t.Fatalf("within a day, sequence 50 is %s", v)
	}
	table.Age(24 * hourMs)
	if v := table.verdict(7, 50); v != Fresh || table.Producers() != 0 {
		t.Fatalf("after a day, sequence 50 is %s", v)
	}
	audit(t, table)
}

func TestProducerRoom(t *testing.T) {
	table := strict(t)
	table.ApplySequence(1, 10, placeOf(1), 0)
	table.ApplySequence(2, 10, placeOf(2), minuteMs)
	room := func(id uint64, nowMs int64) int64 { return table.ProducerRoom(id, nowMs, 2) }
	// Given two producers with sequences, there is room for their messages but not for a third producer.
	if third, first := room(3, 2*minuteMs), room(1, 2*minuteMs); third != 13*minuteMs || first != 0 {
		t.Errorf("room for a third producer in %d ms, for the first in %d ms", third, first)
	}
	// When the first producer's message has expired, there is room even before a record evicts it. That producer then
	// needs room itself.
	if third := room(3, 15*minuteMs); third != 0 {
		t.Errorf("room for a third producer in %d ms, although one is idle", third)
	}
	table.ApplySequence(3, 1, placeOf(3), 15*minuteMs)
	if first, third := room(1, 15*minuteMs), room(3, 15*minuteMs); first != minuteMs || third != 0 || table.Busy() != 2 {
		t.Errorf("room for the first in %d ms, for the third in %d ms", first, third)
	}
	audit(t, table)
}

func TestRecordsThatDoNotFit(t *testing.T) {
	table := New()
	told := 0
	table.OnViolation = func(string) { told++ }
	table.ApplySequence(7, 100_000, placeOf(1), 0)
	before := table.Hash()
	for i, m := range [][2]uint64{{0, 1}, {7, 0}, {8, 0}, {7, 100_000}, {7, 100_000 - window}} {
		table.ApplySequence(m[0], m[1], placeOf(2), 0)
		if table.Hash() != before || told != i+1 || table.Violations() != uint64(i+1) {
			t.Errorf("sequence %d of producer %d: %d violations, %d told of", m[1], m[0], table.Violations(), told)
		}
	}
}

// TestALeapIsFreedInSteps checks that the chunks below a jump in the sequences are invisible at once, and that each
// record frees a bounded number.
func TestALeapIsFreedInSteps(t *testing.T) {
	table := strict(t)
	for sequence := uint64(1); sequence <= window; sequence++ {
		table.ApplySequence(7, sequence, placeOf(1), 0)
	}
	behind, sent := window/perChunk+1, 0
	for first := uint64(1) << 50; behind > 0; sent++ {
		before := table.chunks.Len()
		table.ApplySequence(7, first+uint64(sent), placeOf(1), 0)
		if v := table.verdict(7, window); v != TooOld {
			t.Fatalf("behind the leap a sequence is %s", v)
		}
		freed := before - table.chunks.Len()
		if sent%perChunk == 0 {
			freed++ // the record also added a chunk
		}
		if freed != min(evictPerRecord, behind) {
			t.Fatalf("%d of %d chunks were freed by one record", freed, behind)
		}
		behind -= freed
	}
	if table.Sequences() != sent {
		t.Fatalf("%d sequences, want %d", table.Sequences(), sent)
	}
	audit(t, table)
}

// TestTree compares trees with maps, for both close and distant numbers.
func TestTree(t *testing.T) {
	r := newRand(t)
	for range 300 {
		f := newForest()
		var x tree
		known := map[uint64]uint32{}
		base, spread := r.Uint64()>>(4+r.IntN(60)), r.IntN(60)
		for step := range uint32(200) {
			number := (base + r.Uint64()>>4>>spread) & (1<<60 - 1)
			if got := f.get(&x, number); got != known[number] {
				t.Fatalf("%d is at %d, want %d", number, got, known[number])
			}
			if len(known) > 0 && r.IntN(2) == 0 {
				removeLowest(t, &f, &x, known)
			} else if known[number] == 0 {
				known[number] = step + 1
				f.set(&x, number, step+1)
			}
		}
		for len(known) > 0 {
			removeLowest(t, &f, &x, known)
		}
		if x != (tree{}) || f.nodes.Len() != 0 {
			t.Fatalf("an empty tree is %+v with %d nodes", x, f.nodes.Len())
		}
	}
}

func removeLowest(t *testing.T, f *forest, x *tree, known map[uint64]uint32) {
	t.Helper()
	low, high := ^uint64(0), uint64(0)
	for number := range known {
		low, high = min(low, number), max(high, number)
	}
	if f.lowestNumber(x) != low || f.lowest(x) != known[low] || f.highest(x) != known[high] {
		t.Fatalf("%d to %d, want %d to %d", f.lowest(x), f.highest(x), known[low], known[high])
	}
	want := known[low]
	delete(known, low)
	chunk, next := f.removeLowest(x)
	if chunk != want || len(known) > 0 && f.get(x, next) != known[next] || f.get(x, low) != 0 && len(known) > 0 {
		t.Fatalf("%d is next to %d", next, low)
	}
}

// TestNothingIsAllocated checks that a table at its limits stores and evicts without allocating.
func TestNothingIsAllocated(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	table := New()
	highest := map[uint64]uint64{}
	for n := range uint64(50) {
		highest[n+1] = 0
	}
	n := uint64(0)
	send := func() {
		n++
		producer := 1 + r.Uint64N(50)
		sequence := highest[producer] + 1 + r.Uint64N(3)
		if v, _ := table.CheckSequence(producer, sequence); v == Fresh {
			table.ApplySequence(producer, sequence, placeOf(n), int64(n)*1000)
			highest[producer] = sequence
		}
		h := KeyHash{r.Uint64N(600), 1}
		if v, _ := table.CheckKey(uint32(n%3), h, int64(n)*1000); v == Fresh {
			table.ApplyKey(uint32(n%3), h, placeOf(n), 400_000, int64(n)*1000)
		}
	}
	for range 100_000 {
		send()
	}
	if a := testing.AllocsPerRun(100_000, send); a > 0 {
		t.Fatalf("%v allocations a message", a)
	}
	if table.Violations() != 0 {
		t.Fatal(table.Violations())
	}
	audit(t, table)
}

// TestBusyProducersDoNotPushEachOtherOut checks that each of many producers keeps a whole window.
func TestBusyProducersDoNotPushEachOtherOut(t *testing.T) {
	producers := uint64(testsize.Choose(8, 80, 80))
	table := strict(t)
	for n := range producers * window {
		table.ApplySequence(1+n%producers, 1+n/producers, placeOf(n), int64(n)*14*minuteMs/int64(producers*window))
	}
	for id := range producers {
		if v, at := table.CheckSequence(1+id, 1); v != Duplicate || at != placeOf(id) {
			t.Fatalf("the first message of producer %d is %s at %+v", 1+id, v, at)
		}
	}
}
