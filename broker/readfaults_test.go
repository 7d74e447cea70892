package broker

import (
	"bytes"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/retention"
	"github.com/leasemq/leasemq/state"
)

// sickFS has no page cache, so a worker reads every message that has left the log's buffer.
type sickFS struct {
	mmaplog.FS
	// beforeRead is called with the log positions [from, to) of each read, and may block it or make it fail.
	beforeRead atomic.Pointer[func(from, to uint64) error]
}

type sickFile struct {
	mmaplog.File
	fs   *sickFS
	base uint64
}

func (f *sickFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil || !strings.HasSuffix(name, ".log") {
		return file, err
	}
	x := &sickFile{File: file, fs: f}
	for x.base < 100*sickSegmentBytes && !strings.HasSuffix(name, mmaplog.SegmentPath("", x.base)) {
		x.base += sickSegmentBytes
	}
	return x, nil
}

const sickSegmentBytes = 64 << 10

func (f *sickFS) set(beforeRead func(from, to uint64) error) { f.beforeRead.Store(&beforeRead) }
func (f *sickFS) heal()                                      { f.beforeRead.Store(nil) }

func (f *sickFile) ReadAt(b []byte, off int64) (int, error) {
	if before := f.fs.beforeRead.Load(); before != nil {
		if err := (*before)(f.base+uint64(off), f.base+uint64(off)+uint64(len(b))); err != nil {
			return 0, err
		}
	}
	return f.File.ReadAt(b, off)
}

func (f *sickFile) ReadNoWait([]byte, int64) (int, error) { return 0, mmaplog.ErrWouldBlock }

func newSickRig(t *testing.T, logger *slog.Logger) (*rig, *sickFS) {
	disk := &sickFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.FS, o.SegmentBytes, o.Logger = disk, sickSegmentBytes, logger })
	t.Cleanup(disk.heal)
	return r, disk
}

// leaveOnDisk restarts the broker, so that no message is in its memory.
func (r *rig) leaveOnDisk() {
	r.fill(r.dial(), "old", 1)
	r.take()
	r.restart()
}

// remoteIO is EREMOTEIO of Linux, which other systems lack.
const remoteIO = syscall.Errno(121)

func TestAnOutageWithAnyErrorSkipsNoJob(t *testing.T) {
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
	x.e.Clean()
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

func (c *conn) stepOutcome() string {
	var a protocol.ListStepsAnswer
	outcome := c.outcome(protocol.OpListSteps, &protocol.ListStepsRequest{Group: "g", Topic: "jobs", MaxValueBytes: 100}, &a, func() bool {
		return len(a.Rows) == 1 && string(a.Rows[0].Value) == secondJob
	})
	if len(a.Rows) == 1 && a.Rows[0].State == protocol.StepLost {
		return "lost"
	}
	return outcome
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

// outcome sends a request, and names its result. isRight tells whether an answer with the status OK has the job.
func (c *conn) outcome(code protocol.Opcode, body protocol.Body, into decoder, isRight func() bool) string {
	a := c.call(code, 0, body)
	var why protocol.ErrorBody
	if a.Status != protocol.OK {
		into = &why
	}
	switch err := into.Decode(a.body); {
	case err != nil:
		return err.Error()
	case a.Status == protocol.OK && isRight():
		return "read"
	case a.Status == protocol.OK:
		return "absent"
	case a.Status != protocol.Unreadable:
		return a.Status.String()
	case why.Reason == protocol.ReasonTemporary:
		return "later"
	}
	return "lost"
}

func (c *conn) findOutcome(r *protocol.FindMessageRequest) string {
	var a protocol.FindMessageAnswer
	return c.outcome(protocol.OpFindMessage, r, &a, func() bool { return a.State == protocol.MessageQueued && a.Offset == 1 })
}

func (c *conn) deadOutcome(bodies bool) string {
	var a protocol.ListDeadAnswer
	return c.outcome(protocol.OpListDead, &protocol.ListDeadRequest{Group: "g", Max: 3, Bodies: bodies}, &a, func() bool {
		return len(a.Rows) == 3 && a.Rows[1].Key == "key" && bodies == (len(a.Rows[1].Record) > 0)
	})
}

// readerAnswers returns what a reader answers during a fault, and what it answers after the disk works again and the
// background repairs have ended.
func readerAnswers(t *testing.T, reader, fault int) string {
	r, disk := newSickRig(t, nil)
	x, c := &readCase{mendRig: &mendRig{rig: r}, sick: disk}, r.dial()
	c.createTopic("jobs", 1)
	sent := c.send("jobs", codec.Message{OrderKey: "order", Body: []byte("first")}, codec.Message{
		Tag: "charge", Key: "key", OrderKey: "order", UniqueKey: "unique", Body: []byte(secondJob),
		Properties: []codec.Property{{Name: codec.PropertyStartWithin, Value: "86400000"}},
	}, codec.Message{Body: []byte("third")})
	x.id, x.position = sent[1].MessageID, uint64(positionOf(sent[1]))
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
	for reader := range messageReaders {
		t.Run(messageReaders[reader].name, func(t *testing.T) {
			t.Parallel()
			var got strings.Builder
			fmt.Fprintf(&got, "%s\n", messageReaders[reader].name)
			for fault := range readFaults {
				t.Run(readFaults[fault].name, func(t *testing.T) {
					fmt.Fprintf(&got, "  %-28s%s\n", readFaults[fault].name, readerAnswers(t, reader, fault))
				})
			}
			if !strings.Contains(string(recorded), got.String()) {
				t.Errorf("%s lacks these answers:\n%s", path, &got)
			}
		})
	}
}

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
