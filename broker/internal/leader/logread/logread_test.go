package logread

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

const (
	recordBytes = 1136
	popRecords  = 256
	popBytes    = popRecords * recordBytes
)

// fakeLog holds random bytes, and counts what is read from it.
type fakeLog struct {
	bytes        []byte
	segmentBytes uint64
	bufferedFrom uint64
	beforeRead   func(from, to uint64) error

	calls, bytesRead atomic.Int64
}

var randomBytes = sync.OnceValue(func() []byte {
	b := make([]byte, 48<<20)
	rand.NewChaCha8([32]byte{}).Read(b)
	return b
})

func newFakeLog() *fakeLog {
	return &fakeLog{bytes: randomBytes(), segmentBytes: 1 << 30, bufferedFrom: math.MaxUint64}
}

func (l *fakeLog) Appended() uint64            { return uint64(len(l.bytes)) }
func (l *fakeLog) Buffered(at uint64) bool     { return at >= l.bufferedFrom }
func (l *fakeLog) SegmentEnd(at uint64) uint64 { return (at/l.segmentBytes + 1) * l.segmentBytes }

func (l *fakeLog) read(dst []byte, from uint64) (bool, error) {
	to := from + uint64(len(dst))
	if to > min(l.SegmentEnd(from), l.Appended()) {
		panic(fmt.Sprintf("a read of %d to %d leaves its segment or the log", from, to))
	}
	l.calls.Add(1)
	l.bytesRead.Add(int64(copy(dst, l.bytes[from:to])))
	if l.beforeRead != nil {
		if err := l.beforeRead(from, to); err != nil {
			return false, err
		}
	}
	return true, nil
}

// cost returns what all reads have cost, in copied bytes.
func (l *fakeLog) cost() int64 { return l.calls.Load()*callBytes + l.bytesRead.Load() }

func (l *fakeLog) mustRead(t *testing.T, r *Reader, records []Record) {
	t.Helper()
	got, err := r.Append([]byte("head"), records, l.read)
	got, ok := bytes.CutPrefix(got, []byte("head"))
	for i := 0; ok && i < len(records); i++ {
		got, ok = bytes.CutPrefix(got, l.bytes[records[i].Position:records[i].end()])
	}
	if err != nil || !ok || len(got) > 0 {
		t.Errorf("the %d records from %d on differ from the log; error: %v", len(records), records[0].Position, err)
	}
}

// pop returns the records of the nth pop of one of several queues that alternate in the log.
func pop(queue, queues, nth int) (records []Record) {
	for i := range popRecords {
		records = append(records, Record{uint64(((nth*popRecords+i)*queues + queue) * recordBytes), recordBytes})
	}
	return records
}

// drain pops the first few of all queues in turn until the log ends, and returns the number of pops.
func (l *fakeLog) drain(t *testing.T, r *Reader, read, queues int) (pops int64) {
	for nth := range len(l.bytes) / popBytes / queues {
		for queue := range read {
			l.mustRead(t, r, pop(queue, queues, nth))
			pops++
		}
	}
	return pops
}

func TestAlternatingQueuesAreReadOnceInLargeReads(t *testing.T) {
	for _, queues := range []int{4, 8, 64} {
		log := newFakeLog()
		r := NewReader(log, 64<<20)
		pops := log.drain(t, r, queues, queues)
		if calls, read := log.calls.Load(), log.bytesRead.Load(); calls > pops*popRecords/10 || read > pops*popBytes*11/10 {
			t.Errorf("%d queues: %d pops of %d bytes took %d reads of %d bytes in all", queues, pops, popBytes, calls, read)
		}
		if kept := len(r.cache.blocks) * blockBytes; kept > 2*(queues*popBytes+idleBytes) {
			t.Errorf("%d queues: %d bytes are kept", queues, kept)
		}
	}
}

func TestCacheThatIsTooSmallKeepsItsLimitAndStillSaves(t *testing.T) {
	const limit = 8 << 20
	log := newFakeLog()
	r := NewReader(log, limit)
	pops := log.drain(t, r, 64, 64)
	direct := pops * popRecords * (callBytes + recordBytes)
	if kept := len(r.cache.blocks) * blockBytes; kept > limit || log.cost() > direct*3/4 {
		t.Errorf("%d bytes are kept, and the reads cost %d instead of %d", kept, log.cost(), direct)
	}
}

func TestLoneReaderPaysLittleForRecordsThatNobodyReads(t *testing.T) {
	const queues = 160
	log := newFakeLog()
	r := NewReader(log, 1<<20)
	var pops int64
	for range 50 {
		pops += log.drain(t, r, 1, queues)
		r.Forget()
	}
	if direct := pops * popRecords * (callBytes + recordBytes); log.cost() > direct*11/10 {
		t.Errorf("the reads cost %d instead of %d", log.cost(), direct)
	}
}

func TestOnlyTheRecordsAreReadOfBatchesRetriesAndTheBuffer(t *testing.T) {
	for name, c := range map[string]struct {
		records  []Record
		buffered bool
		calls    int64
	}{
		"a batch":    {records: pop(0, 1, 3), calls: 1},
		"retries":    {records: []Record{{9 << 20, 128}, {1 << 20, 128}, {2 << 20, 128}, {5 << 20, 128}, {0, 128}}, calls: 5},
		"the buffer": {records: pop(0, 8, 0), buffered: true, calls: popRecords},
	} {
		log := newFakeLog()
		if c.buffered {
			log.bufferedFrom = 0
		}
		log.mustRead(t, NewReader(log, 64<<20), c.records)
		if calls, read := log.calls.Load(), log.bytesRead.Load(); calls != c.calls || read != int64(totalBytes(c.records)) {
			t.Errorf("%s: %d reads of %d bytes in all", name, calls, read)
		}
	}
}

func TestBadSectorOfAnotherQueueIsReadOnlyOnce(t *testing.T) {
	const queues, bad = 64, 63 * recordBytes
	log, failures := newFakeLog(), 0
	log.beforeRead = func(from, to uint64) error {
		if from <= bad && bad < to {
			failures++
			return syscall.EIO
		}
		return nil
	}
	r := NewReader(log, 64<<20)
	const groups = 4
	for range groups {
		for queue := range queues - 1 {
			log.mustRead(t, r, pop(queue, queues, 0))
		}
	}
	if failures != 1 {
		t.Errorf("the bad sector was read %d times", failures)
	}
	if _, err := r.Append(nil, pop(queues-1, queues, 0), log.read); !errors.Is(err, syscall.EIO) {
		t.Errorf("the queue with the bad sector got %v", err)
	}
}

func TestHangingSectorHoldsUpOnlyThePopThatLoadsItsBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const queues, hanging = 64, 63 * recordBytes
		log, disk := newFakeLog(), make(chan struct{})
		log.beforeRead = func(from, to uint64) error {
			if from <= hanging && hanging < to {
				<-disk
			}
			return nil
		}
		r := NewReader(log, 64<<20)
		var finished atomic.Int64
		for queue := range 8 {
			go func() {
				log.mustRead(t, r, pop(queue, queues, 0))
				finished.Add(1)
			}()
		}
		synctest.Wait()
		if n := finished.Load(); n != 7 {
			t.Errorf("%d of 8 pops have finished", n)
		}
		close(disk)
		synctest.Wait()
	})
}

func TestDeletedSegmentDoesNotPauseTheCache(t *testing.T) {
	log := newFakeLog()
	r := NewReader(log, 64<<20)
	log.beforeRead = func(_, _ uint64) error { return mmaplog.ErrRemoved }
	if _, err := r.Append(nil, pop(0, 8, 0), log.read); !errors.Is(err, mmaplog.ErrRemoved) {
		t.Fatalf("the pop got %v", err)
	}
	log.beforeRead = nil
	log.mustRead(t, r, pop(0, 8, 1))
	if len(r.cache.blocks) == 0 {
		t.Error("the next pop has kept nothing")
	}
}

func TestForgetDiscardsKeptBlocksAndThoseThatAreLoading(t *testing.T) {
	for _, duringLoad := range []bool{false, true} {
		log := newFakeLog()
		log.bytes = bytes.Clone(log.bytes[:4<<20])
		r := NewReader(log, 64<<20)
		repair := sync.OnceFunc(func() {
			log.bytes[recordBytes]++
			r.Forget()
		})
		if duringLoad {
			log.beforeRead = func(_, _ uint64) error { repair(); return nil }
		}
		log.mustRead(t, r, pop(0, 8, 0))
		repair()
		log.mustRead(t, r, pop(1, 8, 0))
	}
}

func TestTrimDiscardsBlocksOnlyAfterTheirLastUse(t *testing.T) {
	log := newFakeLog()
	r := NewReader(log, 64<<20)
	log.mustRead(t, r, pop(0, 8, 0))
	loaded := len(r.cache.blocks)
	r.Trim(trimEvery)
	r.Trim(trimEvery + trimEvery/2)
	if kept := len(r.cache.blocks); kept != loaded || kept == 0 {
		t.Errorf("%d of %d recent blocks are kept", kept, loaded)
	}
	r.Trim(2 * trimEvery)
	if kept := len(r.cache.blocks); kept != 0 {
		t.Errorf("%d unused blocks are kept", kept)
	}
}

func TestConcurrentReadsOfRandomRecordsEqualTheLog(t *testing.T) {
	seeds := testsize.Rand(t)
	for range 10 {
		log := newFakeLog()
		log.bytes = log.bytes[:2<<20+seeds.IntN(2<<20)]
		log.segmentBytes, log.bufferedFrom = uint64(1+seeds.IntN(20))<<16, seeds.Uint64N(8<<20)
		r := NewReader(log, seeds.IntN(4<<20))
		var readers sync.WaitGroup
		for range 4 {
			random := rand.New(rand.NewPCG(seeds.Uint64(), 0))
			readers.Go(func() {
				for i := range 40 {
					log.mustRead(t, r, randomRecords(random, log))
					if i%16 == 15 {
						r.Forget()
					}
				}
			})
		}
		readers.Wait()
	}
}

// randomRecords returns records that mostly ascend, of which none crosses the end of a segment.
func randomRecords(random *rand.Rand, log *fakeLog) (records []Record) {
	maxGap, maxBytes := uint64(1)<<random.IntN(20), uint64(8)<<random.IntN(17)
	position := random.Uint64N(log.Appended())
	for range 1 + random.IntN(int(min(64, (2<<20)/maxBytes))) {
		position = (position + random.Uint64N(maxGap)) % log.Appended()
		end := min(position+1+random.Uint64N(maxBytes), log.SegmentEnd(position), log.Appended())
		records, position = append(records, Record{position, int(end - position)}), end
	}
	return records
}

func TestBlocksWithFewSmallRecordsAmongLargeOnesAreRarelyLoaded(t *testing.T) {
	const queues, smallBytes, roundBytes = 7, 256, 42 << 10 // each round ends with one large record
	log := newFakeLog()
	r := NewReader(log, 64<<20)
	for nth := range len(log.bytes) / roundBytes / popRecords {
		for queue := range queues {
			var records []Record
			for i := range popRecords {
				records = append(records, Record{uint64((nth*popRecords+i)*roundBytes + queue*smallBytes), smallBytes})
			}
			log.mustRead(t, r, records)
		}
	}
	if read := log.bytesRead.Load(); read > int64(len(log.bytes))/2 {
		t.Errorf("%d of %d bytes were read", read, len(log.bytes))
	}
}
