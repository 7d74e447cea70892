package broker

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// remoteIO is EREMOTEIO of Linux, which other systems lack.
const remoteIO = syscall.Errno(121)

func TestAnOutageWithAnyErrorSkipsNoJob(t *testing.T) {
	t.Parallel()
	for _, errno := range []syscall.Errno{
		syscall.EIO, syscall.ETIMEDOUT, syscall.ESTALE, syscall.ENOTCONN, remoteIO, syscall.ENOMEM, syscall.EBADMSG,
	} {
		t.Run(errno.Error(), func(t *testing.T) {
			r, disk := newSickRig(t, nil)
			r.dial().createTopic("jobs", 1)
			r.dial().sendBodies("jobs", strings.Split("0123456789", "")...)
			r.leaveOnDisk()
			c := r.dial()
			s := c.register("g", "a").Session
			disk.set(func(_, _ uint64) error { return errno })
			r.want(c.bodiesOf(c.pop(popRequest(s, "jobs", 10))))
			disk.heal()
			r.advance(6 * time.Second)
			r.want(c.bodiesOf(c.pop(popRequest(s, "jobs", 10))), strings.Split("0123456789", "")...)
			if c.stat("reads_postponed") == 0 {
				t.Error("no metric counts the failed reads")
			}
		})
	}
}

// readCase is a broker with three jobs. A fault hits the second one, and a reader then asks for it.
type readCase struct {
	*mendRig
	sick     *sickFS
	id       [16]byte
	position uint64
}

const secondJob = "<the second job>"

var readFaults = []struct {
	name   string
	inject func(*readCase)
}{
	{"no fault", func(*readCase) {}},
	{"outage with EIO", func(x *readCase) { x.sick.set(func(_, _ uint64) error { return syscall.EIO }) }},
	{"outage with ESTALE", func(x *readCase) { x.sick.set(func(_, _ uint64) error { return syscall.ESTALE }) }},
	{"one place with ETIMEDOUT", func(x *readCase) { x.failRecord(syscall.ETIMEDOUT) }},
	{"one place with EIO", func(x *readCase) { x.failRecord(syscall.EIO) }},
	{"flipped bit in the body", func(x *readCase) { x.harmRecord(func(b []byte) { b[bytes.Index(b, []byte(secondJob))] ^= 1 }) }},
	{"zeroed header", func(x *readCase) { x.harmRecord(func(b []byte) { clear(b[:codec.HeaderBytes]) }) }},
	{"zeroed index entry", func(x *readCase) { x.zeroEntry(1) }},
	{"index entry of another job", func(x *readCase) { x.otherEntry(1) }},
}

// harmRecord passes the segment from the record on to change.
func (x *readCase) harmRecord(change func([]byte)) {
	offset := x.position % sickSegmentBytes
	x.harm(mmaplog.SegmentPath("", x.position-offset), func(b []byte) { change(b[offset:]) })
}

func (x *readCase) failRecord(err error) {
	x.sick.set(func(from, to uint64) error {
		if from <= x.position && x.position < to {
			return err
		}
		return nil
	})
}

// messageReaders lists the readers of stored messages. prepare runs before the fault, and may be nil.
var messageReaders = []struct {
	name    string
	prepare func(*readCase, *conn)
	ask     func(*readCase, *conn) string
}{
	{"pop", nil, func(x *readCase, c *conn) string {
		s := c.register("g", "a").Session
		got, receipts := c.take(s, 3)
		if len(receipts) > 0 {
			c.ack(s, receipts...)
		}
		return x.deliveryOutcome(got, c)
	}},
	{"pull", func(_ *readCase, c *conn) { c.createGroup("g", protocol.GroupRules{Assigned: true}) }, func(x *readCase, c *conn) string {
		s := c.register("g", "a").Session
		_, got := c.pulled(c.call(protocol.OpPull, 0, pullOf(s, c.join(s).Own[0])))
		return x.deliveryOutcome(got, c)
	}},
	{"peek", nil, func(_ *readCase, c *conn) string {
		var a protocol.PeekAnswer
		return c.outcome(protocol.OpPeek, &protocol.PeekRequest{Topic: "jobs", Offset: 1, Max: 1}, &a, func() bool {
			return len(a.Rows) == 1 && strings.Contains(string(a.Record(0)), secondJob)
		})
	}},
	{"find by id", nil, func(x *readCase, c *conn) string { return c.findOutcome(&protocol.FindMessageRequest{MessageID: x.id}) }},
	{"find by key", nil, func(_ *readCase, c *conn) string {
		return c.findOutcome(&protocol.FindMessageRequest{Topic: "jobs", UniqueKey: []byte("unique")})
	}},
	{"list of dead letters", killJobs, func(_ *readCase, c *conn) string { return c.deadOutcome(false) }},
	{"dead letters with bodies", killJobs, func(_ *readCase, c *conn) string { return c.deadOutcome(true) }},
	{"list of keys", func(_ *readCase, c *conn) {
		c.take(c.limited("g", protocol.GroupRules{Ordered: true}), 3)
	}, func(_ *readCase, c *conn) string {
		var a protocol.ListKeysAnswer
		return c.outcome(protocol.OpListKeys, &protocol.NameRequest{Name: "g"}, &a, func() bool {
			return len(a.Rows) == 1 && a.Rows[0].Key == "order"
		})
	}},
	{"list of blocked keys", func(_ *readCase, c *conn) {
		c.take(c.limited("g", protocol.GroupRules{Ordered: true}), 3)
	}, func(_ *readCase, c *conn) string {
		var a protocol.ListBlockedKeysAnswer
		return c.outcome(protocol.OpListBlockedKeys, &protocol.ListBlockedKeysRequest{Max: 1, Group: "g"}, &a, func() bool {
			return len(a.Rows) == 1 && a.Rows[0].Key == "order"
		})
	}},
	{"name of a task", killJobs, func(_ *readCase, c *conn) string {
		rows, _ := c.tasks()
		return map[bool]string{true: "read", false: "absent"}[rows["charge"].Dead == 1]
	}},
	{"start deadline", nil, func(x *readCase, _ *conn) string {
		job, ok := x.e.node.ReadJob(state.MessageName{Topic: 1, Offset: 1})
		return map[bool]string{true: "read", false: "absent"}[ok && job.Deadline.WithinMs != 0]
	}},
	{"list of steps", saveStep, func(_ *readCase, c *conn) string { return c.stepOutcome() }},
	{"retention of steps", saveStep, func(x *readCase, c *conn) string {
		x.expireLog()
		if x.e.Log().First() <= x.position {
			return "later"
		}
		return c.stepOutcome()
	}},
	{"retention", killJobs, func(x *readCase, c *conn) string {
		x.expireLog()
		switch {
		case x.e.Log().First() == mmaplog.FirstPosition:
			return "later"
		case c.stat("dead_letters") == 3:
			return "read"
		}
		return "lost"
	}},
}

// expireLog lets retention try once to delete the old segments.
func (x *readCase) expireLog() {
	x.cover()
	x.clock.add(retention.DefaultAge + time.Hour)
	x.ahead()
	x.advance(time.Minute)
	x.clean()
	x.commit()
}

// saveStep gives the first job a step, and makes its record the place of the fault.
func saveStep(x *readCase, c *conn) {
	s := c.register("g", "a").Session
	_, receipts := c.take(s, 3)
	x.position = x.e.Log().Appended()
	c.step(s, receipts[0], save("step", secondJob))
	c.change(s, protocol.ChangeEntry{Receipt: receipts[0], Ordinal: 1, Cause: protocol.CauseReject})
	c.ack(s, receipts[1:]...)
	x.fill(c, "old", 2)
}

func killJobs(_ *readCase, c *conn) {
	s := c.limited("g", protocol.GroupRules{MaxFailures: 1})
	for range 3 {
		c.failOnce(s, "jobs", "no")
	}
}

func (x *readCase) deliveryOutcome(bodies []string, c *conn) string {
	switch {
	case strings.Contains(strings.Join(bodies, ""), secondJob):
		return "read"
	case c.stat("messages_unreadable") > 0:
		return "lost"
	}
	return "later"
}

// readerAnswers returns what a reader answers during a fault, and what it answers after the disk works again and the
// background repairs have ended. If inBlock is set, the three jobs are the members of one block.
func readerAnswers(t *testing.T, reader, fault int, inBlock bool) string {
	r, disk := newSickRig(t, nil)
	x, c := &readCase{mendRig: &mendRig{rig: r}, sick: disk}, r.dial()
	c.createTopic("jobs", 1)
	jobs := []codec.Message{{OrderKey: "order", Body: []byte("first")}, {
		Tag: "charge", Key: "key", OrderKey: "order", UniqueKey: "unique", Body: []byte(secondJob),
		Properties: []codec.Property{{Name: codec.PropertyStartWithin, Value: "86400000"}},
	}, {Body: []byte("third")}}
	if inBlock {
		jobs[1].UniqueKey = ""
		second := r.sendBlocks("jobs", packing{uncompressed: true}, jobs...)[1]
		r.wantInBlocks(len(jobs), 0)
		x.id, x.position = second.MessageID, uint64(positionOf(second))-uint64(codec.MemberRowAt(1))
	} else {
		second := c.send("jobs", jobs...)[1]
		x.id, x.position = second.MessageID, uint64(positionOf(second))
	}
	r.fill(c, "old", 4) // The histories of the jobs lie in another segment than the jobs.
	if prepare := messageReaders[reader].prepare; prepare != nil {
		prepare(x, c)
	}
	r.leaveOnDisk()

	// A scan of the log waits until the first answer is known, so that it does not race with the reader.
	var scans sync.RWMutex
	scans.Lock()
	readFaults[fault].inject(x)
	faulty := disk.beforeRead.Load()
	disk.set(func(from, to uint64) error {
		if to-from > sickSegmentBytes/2 {
			scans.RLock()
			defer scans.RUnlock()
		}
		if faulty == nil {
			return nil
		}
		return (*faulty)(from, to)
	})
	c = r.greeted()
	during := func() string {
		defer scans.Unlock()
		return messageReaders[reader].ask(x, c)
	}()
	if x.quiet(); during == "read" {
		return during
	}
	disk.heal()
	for range 2 {
		r.advance(31 * time.Second)
		r.e.node.Mender.MendDue()
		x.quiet()
	}
	return during + ", then " + messageReaders[reader].ask(x, c)
}

// The file has the answer of each reader to each fault: "read", "later" for an answer that asks to try again, "lost"
// for a final error or a job that is given up, and "absent" for a successful answer without the job.
func TestEachReaderAnswersEachFaultAsRecorded(t *testing.T) {
	const path = "testdata/readfaults.txt"
	recorded, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	check := func(name string, reader int, inBlock bool) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var got strings.Builder
			fmt.Fprintf(&got, "%s\n", name)
			for fault := range readFaults {
				t.Run(readFaults[fault].name, func(t *testing.T) {
					fmt.Fprintf(&got, "  %-28s%s\n", readFaults[fault].name, readerAnswers(t, reader, fault, inBlock))
				})
			}
			if !strings.Contains(string(recorded), got.String()) {
				t.Errorf("%s lacks these answers:\n%s", path, &got)
			}
		})
	}
	for reader, x := range messageReaders {
		check(x.name, reader, false)
		if slices.Contains(readersOfMembers, x.name) {
			check(x.name+" in a block", reader, true)
		}
	}
}

// readersOfMembers has one reader for each way in which a block is read.
var readersOfMembers = []string{"pop", "pull", "peek", "find by id", "list of dead letters", "dead letters with bodies", "retention"}

func TestADamagedRecordExpiresNoYoungerMessages(t *testing.T) {
	for name, inject := range map[string]func(*readCase){
		"bad sector": func(x *readCase) { x.failRecord(syscall.EIO) },
		"time of 1970": func(x *readCase) {
			const wallMsOffset = 32
			x.harm("log/*.log", func(b []byte) { clear(b[x.position+wallMsOffset:][:8]) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			r, disk := newSickRig(t, nil)
			c := r.dial()
			c.createTopic("jobs", 1)
			sent := c.sendBodies("jobs", "a", "b", "c")
			r.leaveOnDisk()
			inject(&readCase{mendRig: &mendRig{rig: r}, sick: disk, position: uint64(positionOf(sent[2]))})
			r.dial().limit("jobs", uint64(24*time.Hour/time.Millisecond), 0)
			r.pass(time.Minute)
			if begin, _ := r.offsets("jobs"); begin != 0 {
				t.Errorf("the topic begins at offset %d", begin)
			}
		})
	}
}

func TestDamagedMessageIsPassed(t *testing.T) {
	// Given three messages, the second of which is damaged on disk after it was written,
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "a")
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	results := c.sendBodies("jobs", "first", "second", "third")
	r.commit()
	at := positionOf(results[1])
	c.pushOutOfRing() // so that it is read from the file
	files, err := filepath.Glob(filepath.Join(r.o.Dir, "log", "*.log"))
	if err != nil || len(files) == 0 {
		t.Fatal(err)
	}
	f, err := os.OpenFile(files[0], os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt([]byte("damage"), at+110); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	// when they are popped, the other two come, and the damaged one is passed and counted.
	p := c.pop(popRequest(s.Session, "jobs", 10))
	if len(p.Rows) != 2 || c.bodyOf(&p, 0) != "first" || c.bodyOf(&p, 1) != "third" {
		t.Fatalf("%d rows", len(p.Rows))
	}
	if n := r.e.node.Stats.Unreadable.Load(); n != 1 {
		t.Fatalf("%d counted", n)
	}
	if res := c.ack(s.Session, receipts(&p)...); res[0].Status != protocol.OK || res[1].Status != protocol.OK {
		t.Fatalf("acks %+v", res)
	}
}

func TestOneUnreadableMessageCostsNoOther(t *testing.T) {
	// Given ten messages in the file, one of which the disk does not give back, and two leases at a time,
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS = disk })
	c := r.dial()
	s := c.register("g", "a")
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxInFlight: 2}}, nil)
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	results := c.sendBodies("jobs", "0", "1", "2", "3", "4", "5", "6", "7", "8", "9")
	c.pushOutOfRing()
	disk.broken.Store(positionOf(results[4]) + 10)
	// when all are popped and acked,
	var got []string
	for range 20 {
		p := c.pop(popRequest(s.Session, "jobs", 10))
		for i := range p.Rows {
			got = append(got, c.bodyOf(&p, i))
		}
		if len(p.Rows) > 0 {
			c.ack(s.Session, receipts(&p)...)
		}
	}
	// then the nine others have come, and the one is passed and counted.
	if strings.Join(got, "") != "012356789" || r.e.node.Stats.Unreadable.Load() != 1 {
		t.Fatalf("got %v, %d unreadable", got, r.e.node.Stats.Unreadable.Load())
	}
}

// Messages are read together with what lies between them. What cannot be read there is no matter of theirs.
func TestAnUnreadableMessageOfAnotherTopic(t *testing.T) {
	t.Parallel()
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS = disk })
	c := r.assigned(1, protocol.GroupRules{})
	c.sendTo(0, "a")
	between := c.sendBodies("other", "x")
	c.sendTo(0, "b")
	c.pushOutOfRing()
	disk.broken.Store(positionOf(between[0]) + 10)
	s := c.register("g", "a").Session
	_, got := c.pulled(c.call(protocol.OpPull, 0, pullOf(s, c.join(s).Own[0])))
	r.want(got, "a", "b")
	if p := c.pop(popRequest(c.register("pops", "a").Session, "jobs", 2)); len(p.Rows) != 2 || c.bodyOf(&p, 0)+c.bodyOf(&p, 1) != "ab" {
		t.Errorf("popped %d messages", len(p.Rows))
	}
}

func TestAPopOfNothingButDamageWaitsOn(t *testing.T) {
	// Given a queue whose only message cannot be read,
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS = disk })
	c := r.dial()
	s := c.register("g", "a")
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	results := c.sendBodies("jobs", "bad")
	c.pushOutOfRing()
	disk.broken.Store(positionOf(results[0]) + 10)
	// when a pop that may wait meets it,
	req := popRequest(s.Session, "jobs", 1)
	req.AwaitMs = 60_000
	id := c.start(protocol.OpPop, 0, req)
	r.until("the message to be skipped", func() bool { return r.e.node.Stats.Unreadable.Load() > 0 })
	if _, ok := c.peekAnswer(id); ok {
		t.Fatal("answered with nothing")
	}
	// then it goes on waiting, and gets the next one.
	c.sendBodies("jobs", "good")
	if p := c.popped(c.wait(id)); len(p.Rows) != 1 || c.bodyOf(&p, 0) != "good" {
		t.Fatalf("%d rows", len(p.Rows))
	}
}

func TestDamagedKeyIsRefused(t *testing.T) {
	r := newRig(t, nil)
	r.e.Abort()
	path := filepath.Join(r.o.Dir, node.KeyFile)
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	bad := append([]byte(nil), b...)
	bad[3] ^= 1
	for _, content := range [][]byte{bad, b[:7], nil} {
		if content == nil {
			err = os.Remove(path)
		} else {
			err = os.WriteFile(path, content, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		if e, err := Open(r.o); err == nil {
			e.Abort()
			t.Fatalf("opened with a key of %d bytes", len(content))
		}
	}
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	r.open()
}
