package broker

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/inspect"
	"github.com/leasemq/leasemq/protocol"
)

// A mixed directory holds the results of many features, both in a snapshot and in the log behind it. Its archive also
// has a description of the contents, made by the version that wrote it. Every later version must describe it alike.

const descriptionFile = "description.txt"

func mixedOptions(o *Options) {
	o.SegmentBytes, o.Retention.Age = 64<<10, time.Second
	o.Clock.(*testClock).wall = christmas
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

var newArchive = flag.String("new-archive", "", "store the directory of TestMixedDirectory in testdata under this name")

// TestMixedDirectory writes a mixed directory in the current format, and checks that it has the newest record types.
func TestMixedDirectory(t *testing.T) {
	dir := putMixed(t, func(r *rig, prefix string) {
		r.writeRecordsOfVersion7(prefix)
		r.writeResults(prefix + "results")
		r.writeScheduleControl(prefix + "paused")
		r.writeTracebacks(prefix)
		r.writeLateRetry(prefix + "late")
		r.writeRetriedDeadLetter(prefix + "revived")
		r.writeLateWithoutDelivery(prefix + "missed")
		r.writeSteps(prefix + "steps")
		r.writeFormerTopic(prefix + "former")
		if prefix == "new-" {
			r.writeFairGroupAndReset()
			r.writeAnswered("answered", 7)
			r.writeResultCopy("moved")
			r.dialled().addUser("root")
			r.as("root").addUser("shop", "send,cancel topic:moved")
			r.as("root").addUser("approver", "signal topic:new-steps")
		}
	})
	wantAllRecordsOf(t, dir, 7)
	wantAllRecordsOf(t, dir, 9)
	wantAllRecordsOf(t, dir, 10)
	wantAllRecordsOf(t, dir, 11)
	wantChangedRecordsOfVersion10(t, dir)
	wantRowsOfVersion9(t, dir)
	if *newArchive != "" {
		pack(t, *newArchive, dir)
	}
}

// pack writes dir to a new archive of testdata. It never replaces one, because released archives must not change.
func pack(t *testing.T, archive, dir string) {
	t.Helper()
	f, err := os.OpenFile(filepath.Join("testdata", archive), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	zipped, err := gzip.NewWriterLevel(f, gzip.BestCompression)
	if err != nil {
		t.Fatal(err)
	}
	files := tar.NewWriter(zipped)
	if err := errors.Join(files.AddFS(os.DirFS(dir)), files.Close(), zipped.Close(), f.Close()); err != nil {
		t.Fatal(err)
	}
}

// putMixed writes a mixed directory and returns its path. more adds what only the newest formats have, before and after
// the snapshot.
func putMixed(t *testing.T, more func(r *rig, prefix string)) string {
	r := newRig(t, mixedOptions)
	r.writeMixed("old-")
	more(r, "old-")

	// Retention copies what is still needed of the first segments, and deletes them.
	c := r.dial()
	s := c.register("filler", "w").Session
	for range 12 {
		c.sendBodies("filler", slices.Repeat([]string{strings.Repeat("x", 2000)}, 25)...)
		r.commit()
		c.drainAll(s, "filler")
	}
	r.review(c, s)
	r.commit()
	r.take()

	r.writeMixed("new-")
	more(r, "new-")
	r.commit()
	r.e.Abort()
	r.e = nil

	copied := newRig(t, func(o *Options) {
		mixedOptions(o)
		if err := os.CopyFS(o.Dir, os.DirFS(r.o.Dir)); err != nil {
			t.Fatal(err)
		}
	})
	if err := os.WriteFile(filepath.Join(r.o.Dir, descriptionFile), []byte(copied.describe()), 0o644); err != nil {
		t.Fatal(err)
	}
	return r.o.Dir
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

// checkMixed opens an archive of a mixed directory, and compares its contents with their description.
func checkMixed(t *testing.T, archive string, version uint32) {
	var want []byte
	r := newRig(t, func(o *Options) {
		mixedOptions(o)
		unpack(t, archive, o.Dir)
		if newest := checkFormats(t, o.Dir); newest > version {
			t.Errorf("%s has records of format version %d", archive, newest)
		}
		report, err := inspect.Verify(t.Context(), o.Dir)
		if err != nil || !report.Good {
			t.Errorf("the verification of %s gives %+v, %v", archive, report, err)
		}
		if want, err = os.ReadFile(filepath.Join(o.Dir, descriptionFile)); err != nil {
			t.Fatal(err)
		}
	})
	if got := r.describe(); got != string(want) {
		t.Errorf("%s contains\n%s\nwant\n%s", archive, got, want)
	}
	if err := r.e.Check(); err != nil {
		t.Error(err)
	}
}
