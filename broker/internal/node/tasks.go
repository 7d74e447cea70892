package node

import (
	"errors"
	"sync"
	"time"

	"github.com/leasemq/leasemq/background"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/state"
)

// maxColdEvents is how many ended attempts can wait for the disk to learn their task. Further ones count as "other".
const maxColdEvents = 1 << 16

// taskCounting finds the task of each attempt that ends. The hash of the job's tag is usually in the cache of the queue
// index, and the table knows the tag from the job's delivery. Otherwise a background loop reads them from the disk.
type taskCounting struct {
	// The journal lock guards these fields.
	events []tasks.Event       // not yet passed to the table
	jobs   []state.MessageName // of those events
	cold   []coldEvent

	// These describe the subscription of the latest event, until FlushDone.
	key        tasks.Key
	queueSlots []uint32
	hasRows    bool

	loop    background.Loop
	reading sync.Mutex // keeps the order of cold events; only TryLock is used, because reads can hang
}

type coldEvent struct {
	tasks.Event // its Hash is 0 if that is not known yet
	job         state.MessageName
}

// StartCountingTasks must be called when the node begins to lead. It needs no lock.
func (nd *Node) StartCountingTasks() {
	nd.Tasks.Begin(nd.NowMs())
	if !nd.Options.Manual {
		nd.counting.loop.Start(nil, func(background.Run) time.Duration {
			nd.CountColdEvents()
			return background.Never
		})
	}
}

func (nd *Node) stopCountingTasks() {
	nd.counting.loop.Stop()
	nd.counting.loop.Wait()
}

// CountDone counts an ack for the task of its job. FlushDone must follow in the same hold of the lock.
func (rd *Reader) CountDone(r *lease.Receipt, ranMs int64) {
	key := tasks.Key{Group: r.Group, Topic: r.Topic}
	if hash, cached, counts := rd.tagHashOf(key, r.Queue, r.Offset); counts {
		rd.addEvent(&tasks.Event{Key: key, Hash: hash, Outcome: tasks.Done, RanMs: ranMs, ID: r.ID}, r.Queue, r.Offset, cached)
	}
}

// CountForTask counts the end of an attempt for the task of its job. It fills in the Key and the Hash of e.
func (rd *Reader) CountForTask(m *codec.Attempted, e tasks.Event) {
	slot, ok := rd.State.Leases.SlotOf(m.Sub)
	if !ok {
		return
	}
	sub := rd.State.Leases.At(slot)
	e.Key = tasks.Key{Group: sub.Group, Topic: sub.Topic}
	if hash, cached, counts := rd.tagHashOf(e.Key, m.Queue, m.Offset); counts {
		e.Hash = hash
		rd.addEvent(&e, m.Queue, m.Offset, cached)
	}
	rd.FlushDone(rd.NowMs())
}

// tagHashOf returns the hash of a job's tag if that is in memory. counts is false if no row can count the job.
func (rd *Reader) tagHashOf(key tasks.Key, q uint16, offset uint64) (hash uint64, cached, counts bool) {
	c := &rd.counting
	if c.key != key {
		slot, ok := rd.State.Topics.WithID(key.Topic)
		if !ok {
			return 0, false, false
		}
		c.key, c.queueSlots, c.hasRows = key, rd.State.Topics.QueuesOf(slot), rd.Tasks.HasRows(key)
	}
	if int(q) >= len(c.queueSlots) {
		return 0, false, false
	}
	if entry, ok := rd.queues[c.queueSlots[q]].index.Cached(offset); ok {
		return entry.TagHash, true, entry.TagHash != 0 || c.hasRows
	}
	copied, ok := rd.State.Topics.CopyAt(c.queueSlots[q], offset)
	return copied.TagHash, ok, true
}

func (rd *Reader) addEvent(e *tasks.Event, q uint16, offset uint64, hasHash bool) {
	c, job := &rd.counting, state.MessageName{Topic: e.Topic, Queue: q, Offset: offset}
	if hasHash {
		c.events, c.jobs = append(c.events, *e), append(c.jobs, job)
	} else if !rd.addColdEvent(job, e) {
		rd.Tasks.CountNamed(e, nil, rd.NowMs())
	}
}

// FlushDone passes the counted acks to the table.
func (rd *Reader) FlushDone(nowMs int64) {
	c := &rd.counting
	if c.key = (tasks.Key{}); len(c.events) > 0 {
		rd.Tasks.Count(c.events, nowMs, func(i int) bool { return rd.addColdEvent(c.jobs[i], &c.events[i]) })
		c.events, c.jobs = c.events[:0], c.jobs[:0]
	}
}

func (rd *Reader) addColdEvent(job state.MessageName, e *tasks.Event) (added bool) {
	c := &rd.counting
	if len(c.cold) == maxColdEvents {
		return false
	}
	if c.cold = append(c.cold, coldEvent{*e, job}); len(c.cold) == 1 {
		rd.Later(c.loop.Kick)
	}
	return true
}

// CountColdEvents counts the attempts whose task must be read from the disk, unless another goroutine is doing that. It
// takes the lock.
func (rd *Reader) CountColdEvents() {
	c := &rd.counting
	if !c.reading.TryLock() {
		return
	}
	take := func() (events []coldEvent) {
		rd.Lock()
		defer rd.Unlock()
		if events, c.cold = c.cold, nil; len(events) == 0 {
			c.reading.Unlock() // under the journal lock, so that the kick for the next event finds it free
		}
		return events
	}
	for events := take(); len(events) > 0; events = take() {
		hashes := TagHashes{Reader: rd}
		for i := 0; i < len(events) && rd.Ctx.Err() == nil; i++ {
			rd.countColdEvent(&events[i], &hashes)
		}
	}
}

func (rd *Reader) countColdEvent(x *coldEvent, hashes *TagHashes) {
	known := x.Hash != 0
	if !known {
		x.Hash, known = hashes.Of(x.job)
	}
	needsName := false
	if known {
		rd.Tasks.Count([]tasks.Event{x.Event}, rd.NowMs(), func(int) bool {
			needsName = true
			return true
		})
	}
	if needsName {
		rd.Tasks.CountNamed(&x.Event, rd.ReadTag(x.job), rd.NowMs())
	} else if !known {
		rd.Tasks.CountNamed(&x.Event, nil, rd.NowMs())
	}
}

// ReadTag reads the tag of a message from the log. It returns nil if the message is gone or cannot be read. Call it
// without the lock.
func (rd *Reader) ReadTag(m state.MessageName) []byte {
	head, err := rd.Messages.Head(m, consumequeue.Entry{}, codec.HeaderBytes+codec.DelayedAssignedBytes+codec.MaxKeysBytes)
	if err != nil {
		return nil
	}
	return codec.Tag(head.Payload())
}

// TagHashes reads the hashes of tags from the queue index. It is fastest for ascending offsets. Use it without the lock.
type TagHashes struct {
	*Reader
	block []consumequeue.Entry // the entries that were read last
	first state.MessageName
}

// Of returns the hash of a message's tag. ok is false if the message is gone, or if its entry cannot be read.
func (h *TagHashes) Of(m state.MessageName) (hash uint64, ok bool) {
	if m.Topic != h.first.Topic || m.Queue != h.first.Queue || m.Offset-h.first.Offset >= uint64(len(h.block)) {
		if h.block == nil {
			h.block = make([]consumequeue.Entry, consumequeue.BlockEntries)
		}
		n, err := h.Index.Read(m.Topic, m.Queue, m.Offset, h.block[:consumequeue.BlockEntries-m.Offset%consumequeue.BlockEntries])
		if h.block, h.first = h.block[:n], m; n == 0 {
			if _, removed := errors.AsType[*consumequeue.RemovedError](err); removed {
				entry, ok := h.CopyOf(m.Topic, m.Queue, m.Offset)
				return entry.TagHash, ok
			}
			return 0, false
		}
	}
	entry := &h.block[m.Offset-h.first.Offset]
	return entry.TagHash, entry.Written()
}
