package broker

import (
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// TestTopicsOfDeadLettersAtTheLimitOfTopics: a group for whose topic there is no room holds up no other group, the
// operator is told, and its copies are made when there is room.
func TestTopicsOfDeadLettersAtTheLimitOfTopics(t *testing.T) {
	var log logtest.Buffer
	r := newRig(t, func(o *Options) {
		o.Limits.Topics, o.Logger = 2, slog.New(slog.NewTextHandler(&log, nil))
	})
	c := r.dial()
	publish := func() {
		r.commit()
		r.e.leader().CopyDeadLetters()
	}
	c.sendBodies("jobs", "1", "2", "3")
	for _, group := range []string{"a", "b"} { // a gets the last topic
		c.failOnce(c.limited(group, protocol.GroupRules{MaxFailures: 1}), "jobs", "")
		publish()
	}
	if n := r.e.node.State.Leases.Unpublished(); n != 1 {
		t.Fatalf("%d dead letters have no copy, not that of b", n)
	}
	if !strings.Contains(log.String(), "--limit topics=2") {
		t.Errorf("the log says nothing of the limit: %s", &log)
	}
	c.failOnce(c.register("a", "w").Session, "jobs", "")
	c.failOnce(c.register("a", "w").Session, "jobs", "")
	publish()
	if n := r.e.node.State.Leases.Unpublished(); n != 1 {
		t.Errorf("%d dead letters have no copy, not only that of b", n)
	}
	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "%DLQ%a"}, nil)
	publish()
	if n := r.e.node.State.Leases.Unpublished(); n != 0 {
		t.Errorf("%d dead letters have no copy, though there is room for a topic", n)
	}
}

// TestTheLimitOfDeadLetters: where there may be no more of them, what fails is given out again, and the operator is
// told. A repeated REJECT is answered like the first one, whether there is room meanwhile or not.
func TestTheLimitOfDeadLetters(t *testing.T) {
	var log logtest.Buffer
	r := newRig(t, func(o *Options) {
		o.Limits.DeadLetters, o.Logger = 1, slog.New(slog.NewTextHandler(&log, nil))
	})
	c := r.dial()
	c.sendBodies("jobs", "1", "2", "3")
	session := c.limited("g", protocol.GroupRules{MaxFailures: 1})
	p := c.pop(popRequest(session, "jobs", 3))
	reject := func(i int) {
		t.Helper()
		if res := c.change(session, protocol.ChangeEntry{Receipt: p.Rows[i].Receipt, Ordinal: 1, Cause: protocol.CauseReject}); res[0].Status != protocol.OK {
			t.Errorf("message %d: %+v", i+1, res[0])
		}
	}
	reject(0)
	if strings.Contains(log.String(), "dead-letters") {
		t.Errorf("too early: %s", &log)
	}
	reject(0)
	reject(1)
	if !strings.Contains(log.String(), "--limit dead-letters=1") {
		t.Errorf("the log says nothing of the limit: %s", &log)
	}
	list := c.dead(protocol.ListDeadRequest{Group: "g"})
	if len(list) != 1 || list[0].Offset != 0 {
		t.Fatalf("%+v", list)
	}
	c.ok(protocol.OpDropDead, 0, &protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{{Queue: list[0].Queue, Offset: list[0].Offset, Token: list[0].Token}}}, nil)
	reject(1)
	reject(2)
	if again := c.pop(popRequest(session, "jobs", 3)); len(again.Rows) != 1 || c.bodyOf(&again, 0) != "2" {
		t.Errorf("%d messages are given out again", len(again.Rows))
	}
}

// TestDroppedDeadLettersKeepNoLog: when most dead letters are dropped the log gets shorter, though nothing is sent,
// as on a disk that is full.
func TestDroppedDeadLettersKeepNoLog(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Age = 64<<10, time.Second })
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	session := c.limited("g", protocol.GroupRules{MaxFailures: 1})
	body := strings.Repeat("x", 2000)
	for range 400 {
		c.sendBodies("jobs", body)
		r.commit()
		c.failOnce(session, "jobs", "")
	}
	r.review(c, session)
	before := r.e.Log().Stats().Segments
	request := &protocol.DeadRequest{Group: "g", Topic: "jobs"}
	for i, d := range c.dead(protocol.ListDeadRequest{Group: "g"}) {
		if i%10 >= 3 {
			request.Entries = append(request.Entries, protocol.DeadRef{Queue: d.Queue, Offset: d.Offset, Token: d.Token})
		}
	}
	c.ok(protocol.OpDropDead, 0, request, nil)
	r.review(c, session)
	if after := r.e.Log().Stats().Segments; after > before*3/4 {
		t.Errorf("%d segments stay of %d: %s", after, before, r.e.leader().Retention.Held())
	}
}

// TestRetriedDeadLettersWaitForTheirGroup: a group that was away for so long that it holds no data holds what is
// retried until its consumers are back, as if they had just gone.
func TestRetriedDeadLettersWaitForTheirGroup(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Age = 64<<10, time.Second })
	c := r.dial()
	c.sendBodies("jobs", "first")
	c.failOnce(c.limited("g", protocol.GroupRules{MaxFailures: 1, HoldMs: protocol.MinHoldMs}), "jobs", "")
	for range 4 {
		r.fill(r.dial(), "old", 3)
		r.cover()
		r.pass(time.Hour)
	}
	c = r.dial()
	list := c.dead(protocol.ListDeadRequest{Group: "g"})
	if len(list) != 1 {
		t.Fatalf("%d dead letters", len(list))
	}
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{{Queue: list[0].Queue, Offset: list[0].Offset, Token: list[0].Token}}}, nil)
	removed := r.removed()
	for range 3 {
		r.fill(r.dial(), "old", 3)
		r.cover()
		r.pass(15 * time.Second)
	}
	if r.removed() == removed {
		t.Fatal("no log was removed")
	}
	c = r.dial()
	if p := c.pop(popRequest(c.register("g", "h").Session, "jobs", 1)); len(p.Rows) != 1 || c.bodyOf(&p, 0) != "first" {
		t.Errorf("%d messages", len(p.Rows))
	}
}

// TestDamagedAttemptsAreToldOnce: attempts that cannot be read any more are an error when their segment goes, and not
// again with each that goes after it.
func TestDamagedAttemptsAreToldOnce(t *testing.T) {
	var log logtest.Buffer
	r := newRig(t, func(o *Options) {
		o.SegmentBytes, o.RingBytes, o.Logger = 64<<10, 256<<10, slog.New(slog.NewTextHandler(&log, nil))
	})
	c := r.dial()
	c.sendBodies("jobs", "first")
	c.failOnce(c.limited("g", protocol.GroupRules{MaxFailures: 1}), "jobs", "no money")
	r.fill(c, "old", 1)
	r.commit()
	at := c.dead(protocol.ListDeadRequest{Group: "g"})[0]
	sub := r.e.node.State.Leases.Subs.All()[0]
	f, err := os.OpenFile(filepath.Join(r.o.Dir, "log", fmt.Sprintf("%020d.log", 0)), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt(make([]byte, 80), int64(r.e.node.State.Leases.NoteAt(sub, at.Queue, at.Offset).Newest)); err != nil {
		t.Fatal(err)
	}
	for range 3 {
		r.fillAndRetire(3)
	}
	if n := strings.Count(log.String(), "cannot read the attempt history"); n != 1 {
		t.Errorf("it is told %d times", n)
	}
}

// The copier tries four times per second, and would read a whole slice and report its damage each time.
func TestDeadLettersAreNotReadWhileTheDiskHasNoRoomForCopies(t *testing.T) {
	var log logtest.Buffer
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) {
		o.Internal.FS, o.SegmentBytes, o.RingBytes, o.Logger = disk, 64<<10, 256<<10, slog.New(slog.NewTextHandler(&log, nil))
	})
	c := r.dial()
	session := c.limited("g", protocol.GroupRules{MaxFailures: 1})
	body := strings.Repeat("b", 8<<10)
	for _, text := range []string{body, "a damaged body"} {
		c.sendBodies("jobs", text)
		c.failOnce(session, "jobs", "no money")
	}
	r.fill(c, "old", 8)
	r.commit()
	path := mmaplog.SegmentPath(r.o.Dir, 0)
	segment, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	segment[strings.Index(string(segment), "a damaged body")]++
	if err := os.WriteFile(path, segment, 0); err != nil {
		t.Fatal(err)
	}
	disk.full.Store(true)
	req := &protocol.SendRequest{Topic: "old", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, body)}}
	for n := 0; c.call(protocol.OpSend, 0, req).Status == protocol.OK; n++ {
		if n == 400 {
			t.Fatal("sends were never refused")
		}
	}
	for range 4 {
		r.e.leader().CopyDeadLetters()
	}
	if n := strings.Count(log.String(), "a dead letter cannot be copied"); n > 1 {
		t.Errorf("the damage is reported %d times", n)
	}
}

func TestADroppedDeadLetterIsCopiedAlthoughTheLogsBufferIsFull(t *testing.T) {
	r, disk := newSickRig(t, nil)
	c := r.dial()
	session := c.limited("g", protocol.GroupRules{MaxFailures: 1})
	body := strings.Repeat("b", 4*node.SmallRecordBytes)
	c.sendBodies("jobs", body)
	c.failOnce(session, "jobs", "no money")
	r.leaveOnDisk()
	c = r.dial()
	letter := c.dead(protocol.ListDeadRequest{Group: "g"})[0]

	// From the first read of the dead letter until the tenth, the buffer has room for the drop, but not for the copy.
	var reads atomic.Int32
	taken := r.e.Log().RingFree() - 3*node.SmallRecordBytes
	makeRoom := sync.OnceFunc(func() { r.e.node.Journal.Return(taken) })
	disk.set(func(_, _ uint64) error {
		switch reads.Add(1) {
		case 1:
			r.e.node.Journal.Promise(taken, math.MaxInt64)
		case 10:
			makeRoom()
		}
		return nil
	})
	r.e.node.Options.Manual = false // a drop now makes the pending copies
	ref := protocol.DeadRef{Queue: letter.Queue, Offset: letter.Offset, Token: letter.Token}
	c.ok(protocol.OpDropDead, 0, &protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{ref}}, nil)
	r.e.node.Options.Manual = true
	makeRoom()

	if left := c.dead(protocol.ListDeadRequest{Group: "g"}); len(left) != 0 {
		t.Errorf("%d dead letters are left", len(left))
	}
	if p := c.pop(popRequest(c.register("auditors", "a").Session, "%DLQ%g", 10)); len(p.Rows) != 1 || c.bodyOf(&p, 0) != body {
		t.Errorf("the topic of dead letters has %d messages, want the one copy", len(p.Rows))
	}
}

// TestDeadLettersAreDroppedOnAFullDisk: all of them, however many there are; and the broker answers meanwhile.
func TestDeadLettersAreDroppedOnAFullDisk(t *testing.T) {
	t.Parallel()
	testsize.NeedTime(t)
	// Given many dead letters, and then no room for another segment,
	const letters = 10000
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes = disk, 1<<20 })
	c := r.dial()
	session := c.limited("g", protocol.GroupRules{MaxFailures: 1})
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	for dead := 0; dead < letters; dead += 200 {
		c.sendBodies("jobs", slices.Repeat([]string{"x"}, 200)...)
		p := c.pop(popRequest(session, "jobs", 200))
		entries := make([]protocol.ChangeEntry, len(p.Rows))
		for i := range p.Rows {
			entries[i] = protocol.ChangeEntry{Receipt: p.Rows[i].Receipt, Ordinal: 1, Cause: protocol.CauseFailed}
		}
		c.change(session, entries...)
	}
	var refs []protocol.DeadRef
	for _, d := range c.dead(protocol.ListDeadRequest{Group: "g"}) {
		refs = append(refs, protocol.DeadRef{Queue: d.Queue, Offset: d.Offset, Token: d.Token})
	}
	if len(refs) != letters {
		t.Fatalf("%d dead letters", len(refs))
	}
	disk.full.Store(true)
	// when everything that may be refused has used up its room,
	req := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, strings.Repeat("b", 8<<10))}}
	for n := 0; c.call(protocol.OpSend, 0, req).Status == protocol.OK; n++ {
		if n == 400 {
			t.Fatal("sends were never refused")
		}
	}
	if a := fillWithSessions(t, c); a.Status != protocol.StoreFull {
		t.Fatalf("register: %s", a.Status)
	}
	// then all dead letters can be dropped.
	for some := range slices.Chunk(refs, 500) {
		c.ok(protocol.OpDropDead, 0, &protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: some}, nil)
	}
	if n := r.e.node.State.Leases.Dead(); n != 0 {
		t.Errorf("%d dead letters are left", n)
	}
}

// Requests that each speak of a thousand dead letters do not share a hold of the section.
func TestRetriesOfDeadLettersHaveAHoldEach(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "x")
	c.pop(popRequest(c.register("g", "w").Session, "jobs", 1))
	many := protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: make([]protocol.DeadRef, protocol.MaxDeadEntries)}
	for code, body := range map[protocol.Opcode][]byte{
		protocol.OpRetryDead:  many.Append(nil),
		protocol.OpDropDead:   many.Append(nil),
		protocol.OpChangeOpen: (&protocol.ChangeOpenRequest{Change: protocol.RetryNow, Messages: many}).Append(nil),
	} {
		before := r.e.leader().Inspect().Holds
		for i := range 3 {
			h := protocol.Header{Version: protocol.Version, Opcode: code, RequestID: uint64(code)<<8 | uint64(i) | 1<<20, BodyLen: uint32(len(body))}
			if !r.loop.Frame(c, h, body) {
				t.Fatal("the engine has no room")
			}
		}
		r.loop.Flush(c)
		if n := r.e.leader().Inspect().Holds - before - 1; n < 3 {
			t.Errorf("3 %s took %d holds of the section", code, n)
		}
	}
}
