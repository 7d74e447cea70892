package broker

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func shortLog(o *Options) { o.SegmentBytes, o.Retention.Age = 64<<10, time.Second }

// fill sends messages until the log has so many more segments. Without a group, the topic does not keep them.
func (r *rig) fill(c *conn, topic string, segments int) {
	r.t.Helper()
	body := strings.Repeat("x", 8000)
	for end := r.e.Log().Appended() + uint64(segments)*uint64(r.e.Log().Recovery().SegmentBytes); r.e.Log().Appended() < end; {
		c.sendBodies(topic, body)
	}
	if segments > 0 {
		c.keepNothing(topic)
	}
}

// keepNothing lets the messages of a topic expire although it has no group.
func (c *conn) keepNothing(topic string) {
	c.ok(protocol.OpNoteBroadcast, 0, &protocol.NameRequest{Name: topic}, nil)
}

// calm lets the time go by in which nothing is removed after a large jump of the clock. The lease clock does not
// count that.
func (r *rig) calm() {
	r.clock.add(journal.CalmTime)
}

// pass lets time go by and has the cleaner look. Of more than a minute the broker sleeps through all but the last
// one, as a stopped process does: the lease clock does not count that.
func (r *rig) pass(d time.Duration) {
	r.t.Helper()
	if slept := d - time.Minute; slept > 0 {
		r.clock.add(slept)
		d = time.Minute
	}
	r.ahead()
	r.advance(d)
	r.clean()
	r.commit()
	for r.e.node.Mender.Busy() { // it looks at the clock, which the test moves
		r.await()
	}
}

// clean runs one pass of the cleaner. The log syncs a complete segment in the background, and retention keeps the
// segment until then, so clean first waits for that.
func (r *rig) clean() {
	r.t.Helper()
	log := r.e.Log()
	if written := log.Written(); log.SegmentEnd(log.Synced()) < log.SegmentEnd(written) {
		if err := log.SyncTo(r.t.Context(), written); err != nil {
			r.t.Fatal(err)
		}
	}
	r.e.Clean()
}

// ahead waits for the segment that is made ahead of the one appended to: how long the log is counts it.
func (r *rig) ahead() {
	r.t.Helper()
	log := r.e.Log()
	size := uint64(log.Recovery().SegmentBytes)
	for !log.DiskFull() && log.SegmentEnd(log.First())+uint64(log.Stats().Segments)*size < log.SegmentEnd(log.Appended())+2*size {
		r.await()
	}
}

// cover takes the snapshots without which no log is let go.
func (r *rig) cover() {
	r.t.Helper()
	r.commit()
	r.take()
	c := r.dial()
	c.call(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: fmt.Sprint("n", r.next), Queues: 1})
	r.take()
}

// copied is how many messages were copied forward since the start.
func (r *rig) copied() uint64 {
	_, copied := r.e.leader().Retention.Counts()
	return copied
}

// removed is how many segments were deleted since the start.
func (r *rig) removed() uint64 {
	removed, _ := r.e.leader().Retention.Counts()
	return removed
}

// fillAndRetire has so many segments sent, read by nobody, and let go by age.
func (r *rig) fillAndRetire(segments int) {
	r.t.Helper()
	r.fill(r.dial(), "old", segments)
	r.cover()
	r.pass(retention.DefaultAge + time.Hour)
	if r.e.Log().First() == mmaplog.FirstPosition {
		r.t.Fatal("nothing was removed")
	}
}

const lateSegment = 64 << 10

// lateRig has a topic of one queue, q, in whose first segment a message lies that becomes visible in the fifth.
func lateRig(t *testing.T, r Retention, late bool) (*rig, *conn) {
	x := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention = lateSegment, r })
	c := x.dial()
	c.call(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "q", Queues: 1})
	c.keepNothing("q")
	if late {
		c.send("q", after(time.Second, "late"))
	}
	x.fillNumbered(c, 4)
	return x, c
}

// fillNumbered sends messages that tell their offset until the log has so many more segments.
func (r *rig) fillNumbered(c *conn, segments int) {
	r.t.Helper()
	for end := r.e.Log().Appended() + uint64(segments)*lateSegment; r.e.Log().Appended() < end; {
		_, next := r.offsets("q")
		c.sendBodies("q", fmt.Sprint(next, " ", strings.Repeat("x", 7900)))
	}
}

// offsets are those of the only queue of a topic.
func (r *rig) offsets(topic string) (begin, next uint64) {
	t := r.e.node.State.Topics
	slot, _ := t.Named(topic)
	q := t.Queue(t.QueuesOf(slot)[0])
	return q.Begin, q.Next
}

// reviews has the retention look so many times, with what it needs, and tells how many messages were ever moved.
func (r *rig) reviews(n int) (moved uint64) {
	r.t.Helper()
	for range n {
		r.cover()
		r.pass(retention.ReviewEveryMs * time.Millisecond)
	}
	return r.copied()
}

// failEverySixth sends messages of 2 kB to topic jobs until the log has so many more segments. Every sixth is given
// back for five hours, the others are acked. It returns how many were given back.
func (r *rig) failEverySixth(c *conn, session uint64, segments int) (failed int) {
	r.t.Helper()
	body := strings.Repeat("x", 2000)
	n := 0
	for end := r.e.Log().Appended() + uint64(segments)*uint64(r.e.Log().Recovery().SegmentBytes); r.e.Log().Appended() < end; {
		c.sendBodies("jobs", body, body, body, body, body, body)
		r.commit()
		p := c.pop(popRequest(session, "jobs", 6))
		var done [][]byte
		for i := range p.Rows {
			if n++; n%6 > 0 {
				done = append(done, p.Rows[i].Receipt)
				continue
			}
			later := protocol.ChangeEntry{Receipt: p.Rows[i].Receipt, Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: 5 * 60 * 60 * 1000}
			if res := c.change(session, later); res[0].Status != protocol.OK {
				r.t.Fatalf("%+v", res)
			}
			failed++
		}
		c.ack(session, done...)
	}
	return failed
}

// review has the retention look as often as it finds something to delete, and lets the session live.
func (r *rig) review(c *conn, session uint64) {
	r.t.Helper()
	for first := uint64(0); first != r.e.Log().First(); {
		first = r.e.Log().First()
		r.cover()
		r.beatFor(c, session, retention.ReviewEveryMs*time.Millisecond)
	}
}

// comesToRest wants that a broker which nobody uses stops copying.
func (r *rig) comesToRest(c *conn, s uint64, messages int) {
	r.t.Helper()
	var copied []uint64
	for range 4 {
		for range 12 {
			r.ahead()
			r.beatFor(c, s, 10*time.Second)
		}
		copied = append(copied, r.copied())
	}
	if copied[3] != copied[2] {
		r.t.Errorf("copies of %d messages, each two minutes: %v; %d segments", messages, copied, r.e.Log().Stats().Segments)
	}
}

// copiedJobs returns the ids of two unfinished jobs whose first records retention has deleted.
func (r *rig) copiedJobs() (ids [][16]byte) {
	_, _, ids, _ = r.leasedJobs(2)
	r.fillAndRetire(4)
	if r.copied() < 2 {
		r.t.Fatal("the jobs were not copied")
	}
	return ids
}

// left is the bodies that a new group gets of a topic.
func (r *rig) left(topic string) (bodies []string) {
	r.t.Helper()
	c := r.dial()
	group := fmt.Sprint("look", r.next)
	s := c.register(group, "a")
	for {
		p := c.pop(popRequest(s.Session, topic, 100))
		if len(p.Rows) == 0 {
			c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s.Session}, nil)
			c.ok(protocol.OpDeleteGroup, 0, &protocol.NameRequest{Name: group}, nil)
			return bodies
		}
		for i := range p.Rows {
			bodies = append(bodies, c.bodyOf(&p, i))
		}
		c.ack(s.Session, receipts(&p)...)
	}
}

// pushOutOfRing sends so much that what was sent before has left the log's ring.
func (c *conn) pushOutOfRing() {
	for sent := 0; sent < 6<<20; sent += 64 * 8 << 10 {
		var bodies []string
		for range 64 {
			bodies = append(bodies, strings.Repeat("x", 8<<10))
		}
		c.sendBodies("filler", bodies...)
	}
}

// leaveOnDisk restarts the broker, so that no message is in its memory.
func (r *rig) leaveOnDisk() {
	r.fill(r.dial(), "old", 1)
	r.take()
	r.restart()
}

// positionOf is where the record of a message lies.
func positionOf(res protocol.SendResult) int64 {
	_, position := codec.MessageID(res.MessageID).Birth()
	return int64(position)
}

// placeOf is what the log says of a delayed message where its id says that it was stored.
func (r *rig) placeOf(id codec.MessageID) codec.DelayedPlace {
	r.t.Helper()
	_, position := id.Birth()
	var raw [codec.HeaderBytes + codec.DelayedAssignedBytes]byte
	if err := r.e.node.Log.ReadAt(raw[:], position); err != nil {
		r.t.Fatal(err)
	}
	return codec.ParseDelayedPlace(raw[codec.HeaderBytes:])
}

// recordsFrom returns the positions of the log's records from a position on.
func (r *rig) recordsFrom(position uint64) (positions []uint64) {
	r.commit()
	if err := r.e.Log().Scan(context.Background(), position, r.e.Log().Appended(), func(rec mmaplog.Record) error {
		positions = append(positions, rec.Header.Position)
		return nil
	}); err != nil {
		r.t.Fatal(err)
	}
	return positions
}

// indexFiles lists the index files of all queues.
func (r *rig) indexFiles() (list []string) {
	r.t.Helper()
	err := filepath.WalkDir(filepath.Join(r.o.Dir, "queues"), func(path string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			list = append(list, path)
		}
		return err
	})
	if err != nil || len(list) == 0 {
		r.t.Fatalf("%d index files, %v", len(list), err)
	}
	return list
}

// busy gives the broker a state with something of everything: two topics, leases, waits, settled messages that are
// remembered, pop marks, ended sessions.
func (r *rig) busy() (c *conn, session uint64, receipt []byte) {
	r.t.Helper()
	c = r.dial()
	s := c.register("g", "a")
	other := c.register("g", "b")
	for i := range 40 {
		c.sendBodies(fmt.Sprintf("t%d", i%2), fmt.Sprint("m", i))
	}
	p := c.pop(popRequest(s.Session, "t0", 8))
	c.ack(s.Session, receipts(&p)[:3]...)
	c.change(s.Session, protocol.ChangeEntry{Receipt: receipts(&p)[3], Ordinal: 1, Cause: protocol.CauseFailed, InvisibleMs: 60_000})
	q := c.pop(popRequest(other.Session, "t1", 8))
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: other.Session}, nil)
	again := c.pop(&protocol.PopRequest{Session: s.Session, Topic: "t1", Max: 4, Slot: 2, Sequence: 1})
	c.ack(s.Session, receipts(&again)[0])
	_ = q
	return c, s.Session, receipts(&p)[4]
}

func (r *rig) snapshotFiles() (names []string) {
	r.t.Helper()
	entries, err := os.ReadDir(filepath.Join(r.o.Dir, "snapshots"))
	if err != nil {
		r.t.Fatal(err)
	}
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// flip changes one bit of a file.
func flip(t testing.TB, path string, at int64) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var b [1]byte
	if _, err := f.ReadAt(b[:], at); err != nil {
		t.Fatal(err)
	}
	b[0] ^= 0x10
	if _, err := f.WriteAt(b[:], at); err != nil {
		t.Fatal(err)
	}
}

func copyDir(t testing.TB, from, to string) {
	t.Helper()
	if err := os.CopyFS(to, os.DirFS(from)); err != nil {
		t.Fatal(err)
	}
}

func (r *rig) withoutFiring(d time.Duration) {
	const step = 250 * time.Millisecond
	for range d / step {
		r.clock.add(step)
		r.e.Tick()
	}
}
