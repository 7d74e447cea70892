package stored_test

import (
	"bytes"
	"fmt"
	"sync"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/internal/testing/journaltest"
)

const members = 8

// blockLog holds blocks in memory, and has a Reader of them.
type blockLog struct {
	*stored.Reader
	t       *testing.T
	store   *journaltest.Store
	bytes   []byte
	entries [][members]consumequeue.Entry
}

func bodyOf(block, member int) []byte {
	return bytes.Repeat(fmt.Appendf(nil, "<%03d %d>", block, member), 500)
}

func newBlockLog(t *testing.T, blocks, cacheBytes int) *blockLog {
	l := &blockLog{t: t, store: journaltest.Start(t), bytes: make([]byte, 64), entries: make([][members]consumequeue.Entry, blocks)}
	l.Reader = stored.NewReader(stored.Options{Journal: l.store.Journal, Clock: &l.store.Clock, CacheBytes: cacheBytes})
	for block := range blocks {
		var p codec.Packer
		for member := range members {
			p.Add(&codec.View{Body: bodyOf(block, member)})
		}
		bodies := p.Bodies()
		l.store.Must(bodies.Compress(codec.S2))
		const payloadAt = codec.HeaderBytes + codec.MessageAssignedBytes
		record := p.Append(make([]byte, payloadAt), &bodies)
		h := codec.Header{Type: codec.TypeBlock, Position: uint64(len(l.bytes))}
		codec.Seal(record, &h, codec.MessageAssignedBytes, codec.Checksum(0, record[payloadAt:]))
		var r codec.BlockRecord
		l.store.Must(r.Read(record))
		for member := range members {
			_, l.entries[block][member] = state.MemberOf(&r, member)
		}
		l.bytes = append(append(l.bytes, record...), make([]byte, codec.Padded(len(record))-len(record))...)
	}
	return l
}

// read checks the record of a member. Any goroutine may call it.
func (l *blockLog) read(block, member int) {
	record, err := l.AppendMember(nil, l.entries[block][member], func(dst []byte, position uint64) error {
		copy(dst, l.bytes[position:])
		return nil
	})
	if _, _, bad := codec.CheckRecord(record); err != nil || bad != nil || !bytes.HasSuffix(record, bodyOf(block, member)) {
		l.t.Errorf("member %d of block %d has a wrong record: %v, %v", member, block, err, bad)
	}
}

func (l *blockLog) wantCached(blocks int) {
	l.t.Helper()
	if got, kept, counted := l.Cached(); got != blocks || kept != counted {
		l.t.Errorf("the cache has %d blocks of %d bytes and counts %d bytes, want %d blocks", got, kept, counted, blocks)
	}
}

func TestInterleavedReadsExpandEachBlockOnceAndLeaveNothing(t *testing.T) {
	const blocks = 10
	l := newBlockLog(t, blocks, 4<<20)
	for member := range members {
		for block := range blocks {
			l.read(block, member)
		}
	}
	if got := l.ExpandedBlocks(); got != blocks {
		t.Errorf("%d blocks were expanded, want %d", got, blocks)
	}
	l.wantCached(0)
}

func TestCacheKeepsTheNewestBlocksWithinItsLimit(t *testing.T) {
	const blocks, limit = 40, 256 << 10
	l := newBlockLog(t, blocks, limit)
	for block := range blocks {
		l.read(block, 0)
		if _, kept, _ := l.Cached(); kept > limit {
			t.Fatalf("the cache has %d bytes", kept)
		}
	}
	l.read(blocks-1, 1)
	if l.ExpandedBlocks() != blocks {
		t.Error("the newest block was expanded again")
	}
	l.read(0, 1)
	if l.ExpandedBlocks() != blocks+1 {
		t.Error("the oldest block is still in the cache")
	}
}

func TestTrimDiscardsOnlyUnusedBlocks(t *testing.T) {
	l := newBlockLog(t, 2, 4<<20)
	l.read(0, 0)
	l.read(1, 0)
	for round, cached := range []int{2, 1, 1} {
		l.store.Advance(stored.TrimEvery)
		l.TrimCache()
		l.wantCached(cached)
		l.read(1, 1+round)
	}
	if got := l.ExpandedBlocks(); got != 2 {
		t.Errorf("%d blocks were expanded, want 2", got)
	}
}

func TestConcurrentReadersGetTheirOwnMembers(t *testing.T) {
	const blocks, limit = 12, 128 << 10
	l := newBlockLog(t, blocks, limit)
	var readers sync.WaitGroup
	for reader := range 4 {
		readers.Go(func() {
			for i := range 2 * blocks * members {
				l.read((i/(1+reader)+reader)%blocks, i%members)
			}
		})
	}
	readers.Wait()
	if _, kept, counted := l.Cached(); kept != counted || kept > limit || l.ExpandedBlocks() <= blocks {
		t.Errorf("the cache counts %d bytes and has %d, after %d expansions", counted, kept, l.ExpandedBlocks())
	}
}
