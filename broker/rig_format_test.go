package broker

import (
	"archive/tar"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// unpack writes the data directory in an archive of testdata to dir.
func unpack(t *testing.T, archive, dir string) {
	t.Helper()
	f, err := os.Open(filepath.Join("testdata", archive))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	zipped, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	for files := tar.NewReader(zipped); ; {
		h, err := files.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(dir, h.Name)
		if h.FileInfo().IsDir() {
			err = os.MkdirAll(path, 0o755)
		} else {
			b := make([]byte, h.Size)
			if _, err = io.ReadFull(files, b); err == nil {
				err = os.WriteFile(path, b, h.FileInfo().Mode())
			}
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// christmas is the wall time at which the directory of version 2 was written, by a clock that was two hours ahead of it
// at first.
var christmas = time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)

// formatIn is the format version that the head of a segment or of a snapshot says.
func formatIn(t testing.TB, path string) uint32 {
	t.Helper()
	head := make([]byte, 12)
	f, err := os.Open(path)
	if err == nil {
		_, err = io.ReadFull(f, head)
		f.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	return binary.LittleEndian.Uint32(head[8:])
}

// newestFormat is the format version of new segments and snapshots.
const newestFormat = 16

// snapshotFormat takes a snapshot and says which format version it has.
func (r *rig) snapshotFormat() uint32 {
	r.t.Helper()
	r.commit()
	taken, err := r.e.Snapshot()
	if err != nil {
		r.t.Fatal(err)
	}
	return formatIn(r.t, r.e.node.Journal.SnapshotPath(taken.Position))
}

// noSegments is a disk without room for another log segment.
type noSegments struct {
	mmaplog.FS
	room atomic.Bool
}

func (f *noSegments) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	if strings.HasSuffix(name, ".log.tmp") && !f.room.Load() {
		return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.ENOSPC}
	}
	return f.FS.OpenFile(name, flag, perm)
}

// oldLogOnAFullDisk is a broker on a log of an old format version, without room for another segment. It is the first
// release's: each version has all that the one before had.
func oldLogOnAFullDisk(t *testing.T, version uint32) (*rig, *noSegments) {
	disk := &noSegments{FS: unsyncedFS{mmaplog.OS}}
	return newRig(t, func(o *Options) {
		unpack(t, "version1.tar.gz", o.Dir)
		o.Internal.FS = disk
		names, err := filepath.Glob(filepath.Join(o.Dir, "log", "*.log"))
		if err != nil || len(names) < 2 {
			t.Fatalf("%v, %v", names, err)
		}
		ahead := slices.Max(names)
		if err := os.Remove(ahead); err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			if name != ahead {
				setFormat(t, name, version)
			}
		}
	}), disk
}

// setFormat gives the head of a segment another format version.
func setFormat(t testing.TB, path string, version uint32) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	head := make([]byte, 64)
	if _, err := io.ReadFull(f, head); err != nil {
		t.Fatal(err)
	}
	binary.LittleEndian.PutUint32(head[8:], version)
	clear(head[12:16])
	binary.LittleEndian.PutUint32(head[12:], codec.Checksum(0, head))
	if _, err := f.WriteAt(head, 0); err != nil {
		t.Fatal(err)
	}
}

// writeMixed leaves messages in many states, in groups and topics whose names begin with prefix.
func (r *rig) writeMixed(prefix string) {
	r.fail(prefix+"dead", protocol.GroupRules{MaxFailures: 1, MaxExpiries: 1, MaxSessionLosses: 1})
	r.fail(prefix+"retrying", protocol.GroupRules{})

	c, topic := r.dial(), prefix+"lost"
	c.limited(topic, protocol.GroupRules{MaxSessionLosses: 3})
	c.sendBodies(topic, "lost twice", "lost twice too", "ready")
	r.commit()
	for range 2 {
		c.pop(popRequest(c.register(topic, "w").Session, topic, 2))
		c.register(topic, "w")
		r.commit()
	}

	topic = prefix + "delayed"
	c.send(topic, keyed("key", "unique"), after(time.Second, "due"), after(time.Hour, "in an hour"))
	c.recall(topic, refOf(c.send(topic, after(time.Hour, "recalled"))[0]))
	r.advance(2 * time.Second)
	r.commit()
	s := c.register(topic, "w").Session
	p := c.pop(popRequest(s, topic, 1))
	c.change(s, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, InvisibleMs: 20_000})

	c, s = r.fitting(prefix + "fitted")
	c.send(prefix+"fitted", asking("slow", 300_000))
	r.commit()
	c.pop(popRequest(s, prefix+"fitted", 1))
	r.commit()
}

// describe lists the backlog and the dead letters of each group, and the messages that a new worker gets.
func (r *rig) describe() string {
	c := r.dial()
	var lines []string
	if r.dialled().call(protocol.OpListTopics, 0, nil).Status != protocol.OK { // the directory has users
		c = r.as("root")
		var a protocol.ListUsersAnswer
		c.ok(protocol.OpListUsers, 0, nil, &a)
		for _, u := range a.Rows {
			lines = append(lines, fmt.Sprintf("user %s: %v", u.Name, u.Right))
		}
	}
	rows, _ := c.listBacklog("", "")
	for _, b := range rows {
		if b.Group == "" {
			continue
		}
		note := func(format string, args ...any) {
			lines = append(lines, fmt.Sprintf("%s of %s: ", b.Group, b.Topic)+fmt.Sprintf(format, args...))
		}
		note("%d open, %d leased, %d delayed, %d dead, %d done", b.Open, b.Leased, b.Delayed, b.Dead, b.Settled)
		for _, d := range c.dead(protocol.ListDeadRequest{Group: b.Group, Topic: b.Topic}) {
			note("dead letter %d:%d, end %d, %q", d.Queue, d.Offset, d.End, d.Error)
		}
	}
	r.advance(2 * time.Second) // waits that are over
	for _, b := range rows {
		if b.Group == "" || b.Assigned {
			continue
		}
		s := c.register(b.Group, "describer").Session
		for p := c.pop(popRequest(s, b.Topic, 100)); len(p.Rows) > 0; p = c.pop(popRequest(s, b.Topic, 100)) {
			for i, x := range p.Rows {
				lines = append(lines, fmt.Sprintf("%s of %s: %q, attempt %d, %d failures, %d expiries, %d losses, checkpoint %q",
					b.Group, b.Topic, c.bodyOf(&p, i), x.Attempt, x.Failures, x.Expiries, x.SessionLosses, x.Checkpoint))
			}
			c.ack(s, receipts(&p)...)
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n") + "\n"
}

// writeRecordsOfVersion7 makes the broker write the record types that format version 7 adds.
func (r *rig) writeRecordsOfVersion7(prefix string) {
	c := r.dial()
	// lease has a new group take the first of two messages with one order key, from a topic of the same name.
	lease := func(name string, rules protocol.GroupRules) (session uint64, receipt []byte) {
		session = c.limited(name, rules)
		c.send(name, codec.Message{OrderKey: "a", Body: []byte("a1")}, codec.Message{OrderKey: "a", Body: []byte("a2")})
		r.commit()
		return session, c.pop(popRequest(session, name, 1)).Rows[0].Receipt
	}

	lease(prefix+"abandoned", protocol.GroupRules{InvisibleMs: 7000})
	r.advance(8 * time.Second)

	r.writeUniqueJobs(prefix + "unique")

	name := prefix + "revoked"
	lease(name, protocol.GroupRules{Ordered: true, InvisibleMs: 3_600_000})
	c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: name, Topic: name}, nil)

	s, receipt := lease(prefix+"refunded", protocol.GroupRules{MaxKeyRate: 1})
	c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseUnseen})

	s, receipt = lease(prefix+"rated", protocol.GroupRules{MaxRate: 30, RatePerMs: 60_000})
	c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseUnseen})
	c.ok(protocol.OpPutTopic, 0, withPriorities(prefix+"rated", false, 0), nil)
	c.send(prefix+"rated", prioritized("high", "urgent"))

	name = prefix + "cancelled" // for the row ENDINGS
	lease(name, protocol.GroupRules{})
	c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: c.sendBodies(name, "x")[0].MessageID}, nil)

	name = prefix + "limited-later"
	s, _ = lease(name, protocol.GroupRules{})
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: name, Rules: protocol.GroupRules{MaxPerKey: 1}}, nil)
	c.pop(popRequest(s, name, 1))
	r.writeRetryNowRecord(prefix + "retried")
	r.writeScheduleRecords(prefix + "scheduled")
}

// writeFairGroupAndReset leaves a fair group whose reset has kept jobs cancelled.
func (r *rig) writeFairGroupAndReset() {
	c, s := r.keyed(protocol.GroupRules{Fair: true})
	c.wantTaken(s) // binds the group
	c.sendKeys("a", "a", "a", "b", "b", "b", "a")
	c.wantChanged(c.open(protocol.ListOpenRequest{OrderKey: "b"}).request(protocol.CancelOpen), protocol.OK)
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToOffset, At: 2})
	c.pop(popRequest(s, "jobs", 1))
}

// writeRetriedDeadLetter leaves a job that was too late for its start deadline, and that an operator has retried.
func (r *rig) writeRetriedDeadLetter(name string) {
	r.writeLateRetry(name)
	c := r.dial()
	d := c.dead(protocol.ListDeadRequest{Group: name})[0]
	ref := protocol.DeadRef{Queue: d.Queue, Offset: d.Offset, Token: d.Token}
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: name, Topic: name, Entries: []protocol.DeadRef{ref}}, nil)
}

// writeResultCopy leaves a copy of a result, for a mixed directory. Retention writes one only when it deletes a segment
// early, which would also delete the records that the directory must keep.
func (r *rig) writeResultCopy(name string) {
	c := r.dial()
	id := c.sendBodies(name, "x")[0].MessageID
	s := c.register(name, "w").Session
	c.finishWith(s, c.pop(popRequest(s, name, 1)).Rows[0].Receipt, "the answer")
	r.commit()
	var position uint64
	r.e.node.Hold(func(tx *journal.Tx) {
		subs := tx.State.Leases.Subs.OfTopic(tx.State.Leases.Results.TopicOf(id, 0))
		kept, _ := tx.State.Leases.Results.Of(subs[0], id, 0)
		position = kept.Position
	})
	record, err := (&history.Reader{Log: r.e.Log()}).Result(position)
	if err != nil {
		r.t.Fatal(err)
	}
	r.e.node.Hold(func(tx *journal.Tx) {
		_, err = tx.Write(journal.Need{Bytes: 4096}, func(tx *journal.Tx) { tx.Append(&record) })
	})
	if err != nil {
		r.t.Fatal(err)
	}
}

// writeLateWithoutDelivery leaves a job that has missed its start deadline before any pop reached it.
func (r *rig) writeLateWithoutDelivery(name string) {
	c := r.dial()
	c.sendBodies(name, "binds the group")
	r.commit()
	c.drainAll(c.register(name, "w").Session, name)
	deadline := []codec.Property{{Name: codec.PropertyStartWithin, Value: "100"}}
	id := c.send(name, codec.Message{Properties: deadline})[0].MessageID
	r.advance(200 * time.Millisecond)
	c.find(&protocol.FindMessageRequest{MessageID: id})
}

// writeSteps leaves a suspended parent with a step of each kind, for a mixed directory. One of its children is done, one
// is closed and one is open. Another parent was cancelled, and its child waits in a topic without a group.
func (r *rig) writeSteps(name string) {
	c := r.dial()
	c.createTopic(name, 1)
	c.createTopic(name+"-unread", 1)
	sent := c.sendBodies(name, "parent", "cancelled")
	s := c.register(name, "w").Session
	take := func() [][]byte {
		r.commit()
		popped := c.pop(popRequest(s, name, 2))
		return receipts(&popped)
	}
	parents := take()
	c.step(s, parents[1], fanOut(r.t, name+"-unread", "orphan")...)
	c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: sent[1].MessageID}, nil)
	c.ok(protocol.OpSignal, 0, &protocol.SignalRequest{MessageID: sent[0].MessageID, Name: "ok", Value: []byte("yes")}, nil)
	c.step(s, parents[0], save("first", "kept"), protocol.StepEntry{Op: protocol.AwaitSignal, Name: "ok"},
		protocol.StepEntry{Op: protocol.StartSleep, Name: "nap"},
		protocol.StepEntry{Op: protocol.SendChild, Name: "sent", Topic: name + "-unread", Data: encoded(r.t, "sent")})
	c.step(s, parents[0], fanOut(r.t, name, "done", "closed", "open")...)
	children := take()
	c.finishWith(s, children[0], "result")
	c.change(s, protocol.ChangeEntry{Receipt: children[1], Ordinal: 1, Cause: protocol.CauseReject})
	c.step(s, parents[0], protocol.StepEntry{Op: protocol.CloseChild, Name: "g", Key: "closed", Data: []byte("why")})
	c.change(s, protocol.ChangeEntry{Receipt: parents[0], Ordinal: 1, Cause: protocol.CauseSuspended})
}

// writeStepRecovery leaves a suspended job that was repaired in every way and has outlasted a reset, and a finished job.
func (r *rig) writeStepRecovery(name string) {
	c := r.dial()
	c.createTopic(name, 1)
	id, s := c.sendBodies(name, "repaired")[0].MessageID, c.register(name, "w").Session
	run := func(entries ...protocol.StepEntry) []byte {
		r.commit()
		receipt := c.pop(popRequest(s, name, 1)).Rows[0].Receipt
		c.step(s, receipt, entries...)
		return receipt
	}
	end := func(cause protocol.Cause, receipt []byte) {
		c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: cause})
	}
	signal := func(key string) {
		c.ok(protocol.OpSignal, 0, &protocol.SignalRequest{MessageID: id, Name: "chat", Key: key, Value: []byte(key)}, nil)
	}
	resume := func(from string) {
		c.ok(protocol.OpResumeJob, 0, &protocol.ResumeJobRequest{Group: name, Topic: name, MessageID: id, FromStep: from}, nil)
	}
	signal("bad")
	end(protocol.CauseReject, run(
		protocol.StepEntry{Op: protocol.SaveFailure, Name: "charge", Data: []byte("declined")},
		protocol.StepEntry{Op: protocol.AwaitSignalKeepOpen, Name: "turn", Key: "chat"}, save("forgotten", ""),
		protocol.StepEntry{Op: protocol.MarkUncaught, Name: "turn"}, protocol.StepEntry{Op: protocol.RestoreFailures, Name: "charge", Ms: 1}))
	signal("good")
	resume("forgotten")
	end(protocol.CauseSuspended, run(protocol.StepEntry{Op: protocol.StartSleep, Name: "nap", Ms: protocol.MaxStepMs}))
	resume("")
	end(protocol.CauseSuspended, run(
		protocol.StepEntry{Op: protocol.NoteFailure, Name: "mail", Data: []byte("down")}, protocol.StepEntry{Op: protocol.AwaitSignal, Name: "end"}))
	c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: name, Topic: name, To: protocol.ResetToOffset, At: 1}, nil)
	c.sendBodies(name, "finished")
	c.ack(s, run(save("only", "value")))
}

// writeFormerTopic leaves a group without workers, one of whose two topics was deleted and created again.
func (r *rig) writeFormerTopic(name string) {
	c := r.dial()
	s := c.register(name, "w").Session
	for _, topic := range []string{name + "-kept", name} {
		c.createTopic(topic, 1)
		c.pop(popRequest(s, topic, 1))
	}
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s}, nil)
	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: name}, nil)
	c.createTopic(name, 1)
}

// writeKeyHolders leaves a ready and a delayed job that outlive their unique keys.
func (r *rig) writeKeyHolders(topic string) {
	c, delayed := r.dial(), after(time.Hour, "delayed")
	delayed.UniqueKey = "delayed"
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: topic, Queues: 1, UniqueKeyMs: 1}, nil)
	c.send(topic, keyed("ready", "ready"), delayed)
}

// writeReplacements leaves two ready jobs with one unique key, and a delayed job that has replaced another.
func (r *rig) writeReplacements(topic string) {
	c := r.dialWithFeatures()
	c.createTopic(topic, 1)
	c.send(topic, keyed("k", "ready"), replacing("k", 0, "also ready"), replacing("k", time.Hour, "replaced"), replacing("k", time.Hour, "last"))
}

// writeAnswered leaves a producer whose first sequences are forgotten.
func (r *rig) writeAnswered(topic string, producer uint64) {
	c := r.dialWithFeatures()
	for _, sequence := range []uint64{1, 100, 101} {
		c.sendNumbered(topic, producer, sequence, sequence-1)
	}
}

// writeTracebacks leaves a dead letter with a traceback, and a job that is done after a failure.
func (r *rig) writeTracebacks(prefix string) {
	c, topic := r.dial(), prefix+"traced"
	session := c.limited(topic, protocol.GroupRules{MaxFailures: 2})
	c.sendBodies(topic, "done")
	c.failTraced(session, topic, "once [at app.py:7]", "app.py, line 7")
	p := c.pop(popRequest(session, topic, 1))
	c.ack(session, receipts(&p)...)
	c.sendBodies(topic, "dead")
	for range 2 {
		c.failTraced(session, topic, "always [at app.py:9]", "app.py, line 9")
	}
	r.commit()
}

// writeLateRetry makes the broker write a TOO_LATE record.
func (r *rig) writeLateRetry(name string) {
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: name, Rules: orderedSlowRetries}, nil)
	c.sendPair(name, time.Minute)
	c.failOnce(c.register(name, "a").Session, name, "no route")
	r.e.leader().EndLateRetries()
}

// writeRetryNowRecord makes the broker write a RETRY_NOW record.
func (r *rig) writeRetryNowRecord(name string) {
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: name, Rules: slowRetries}, nil)
	c.sendBodies(name, "x")
	r.commit()
	c.failOnce(c.register(name, "a").Session, name, "connection refused")
	list := c.open(protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Group: name}, Retrying: true})
	c.wantChanged(list.request(protocol.RetryNow), protocol.OK)
}

// writeResults leaves a stored and a discarded result, for a mixed directory.
func (r *rig) writeResults(name string) {
	c := r.dial()
	c.send(name, keyed("stored", "stored"), keyed("discarded", "discarded"))
	s := c.register(name, "w").Session
	p := c.pop(popRequest(s, name, 2))
	c.finishWith(s, p.Rows[0].Receipt, "the answer")
	c.finishWith(s, p.Rows[1].Receipt, strings.Repeat("x", protocol.MaxResultBytes+1))
}

// writeScheduleRecords writes SCHEDULE and TICK records, and leaves a schedule that is not due for a long time.
func (r *rig) writeScheduleRecords(name string) {
	c, s := r.dial(), everySecond(r.t, name, name)
	c.putSchedule(s)
	r.advance(time.Second)
	s.EveryMs, s.Cron = 0, "0 0 29 2 *"
	c.putSchedule(s)
}

// writeScheduleControl leaves a paused schedule, and a unique job with a start deadline.
func (r *rig) writeScheduleControl(name string) {
	c, req := r.dial(), putUniqueUntil(name, protocol.UniqueUntilEnded)
	req.Create, req.Queues = true, 1
	c.ok(protocol.OpPutTopic, 0, req, nil)
	c.send(name, withDeadline(keyed("key", "job"), time.Hour))
	c.putSchedule(everySecond(r.t, name, name))
	c.changeSchedule(name, protocol.PauseSchedule)
}

// writeUniqueJobs leaves a tagged and a delayed job that hold their keys until they end.
func (r *rig) writeUniqueJobs(topic string) {
	c, req := r.dial(), putUniqueUntil(topic, protocol.UniqueUntilEnded)
	req.Create, req.Queues = true, 1
	c.ok(protocol.OpPutTopic, 0, req, nil)
	ready, delayed := tagged("a"), after(time.Hour, "delayed")
	ready.UniqueKey, delayed.UniqueKey = "ready", "delayed"
	c.send(topic, ready, delayed)
}
