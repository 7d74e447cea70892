package broker

import (
	"io/fs"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/mmaplog"
)

// evictions counts the bytes whose memory the log gives back.
type evictions struct {
	mmaplog.FS
	bytes atomic.Int64
}

type evictedFile struct {
	mmaplog.File
	disk *evictions
}

func (f *evictions) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &evictedFile{file, f}, nil
}

func (f *evictedFile) Evict(off, n int64) {
	f.disk.bytes.Add(n)
	f.File.Evict(off, n)
}

// TestMemoryOfTheLogIsGivenBackOnceItWasRead: what a group has still to be given stays in memory; what it had, or nobody waits for, goes.
func TestMemoryOfTheLogIsGivenBackOnceItWasRead(t *testing.T) {
	disk := &evictions{FS: mmaplog.OS}
	r := newRig(t, func(o *Options) { o.FS, o.SegmentBytes = disk, 4<<20 })
	r.e.leader().Evict()
	c := r.dial()
	body := strings.Repeat("x", 400<<10)
	send := func(topic string) (sent int, evicted int64) {
		before := disk.bytes.Load()
		for end := r.e.Log().Appended() + 2*evictChunk; r.e.Log().Appended() < end; sent++ {
			c.sendBodies(topic, body)
		}
		if err := r.e.Log().Sync(); err != nil {
			t.Fatal(err)
		}
		r.e.leader().Evict()
		return sent, disk.bytes.Load() - before
	}

	// Given a topic that nobody has subscribed to, its messages go when they are durable.
	if _, evicted := send("unread"); evicted < evictChunk {
		t.Fatalf("%d bytes went of a topic that nobody reads, at least %d should", evicted, evictChunk)
	}

	// Given one that a group has subscribed to, they stay.
	s := c.register("readers", "a").Session
	c.pop(popRequest(s, "read", 1))
	sent, evicted := send("read")
	if evicted > evictChunk { // the chunk in which the other topic's messages end
		t.Fatalf("%d bytes went though the group was not given them", evicted)
	}

	// When the group was given them, and whatever became of them, they go.
	before := disk.bytes.Load()
	for sent > 0 {
		p := c.pop(popRequest(s, "read", 10))
		if len(p.Rows) == 0 {
			t.Fatalf("%d messages do not come", sent)
		}
		sent -= len(p.Rows)
	}
	r.e.leader().Evict()
	if evicted := disk.bytes.Load() - before; evicted < evictChunk {
		t.Fatalf("%d bytes went after the group had read all, at least %d should", evicted, evictChunk)
	}

	// They can be read all the same.
	r.advance(time.Minute) // the session ends, and gives them back
	s = c.register("readers", "b").Session
	if p := c.pop(popRequest(s, "read", 1)); len(p.Rows) != 1 || c.bodyOf(&p, 0) != body {
		t.Fatalf("a message whose memory went did not come again: %d messages", len(p.Rows))
	}
}
