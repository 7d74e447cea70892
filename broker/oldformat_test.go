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
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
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
			var b []byte
			if b, err = io.ReadAll(files); err == nil {
				err = os.WriteFile(path, b, h.FileInfo().Mode())
			}
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// A data directory of format version 1 opens whole. It was written by the first release: order 0 to 9, a long message,
// one for the 25th of December 2026, and, behind the snapshot of a stop in order, two more before a kill. Of the
// group's first six messages 0, 2 and 4 were acked, 1 had failed, and 3 and 5 were leased, 3 for an hour.
func TestDirectoryOfVersion1(t *testing.T) {
	r := newRig(t, func(o *Options) {
		unpack(t, "version1.tar.gz", o.Dir)
		o.Clock.(*testClock).wall = time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)
	})
	c := r.dial()
	s := c.register("billing", "another").Session
	take := func() (bodies []string) {
		for {
			p := c.pop(popRequest(s, "orders", 100))
			if len(p.Rows) == 0 {
				slices.Sort(bodies)
				return bodies
			}
			for i := range p.Rows {
				body := c.bodyOf(&p, i)
				if strings.HasPrefix(body, "\x28\xb5\x2f\xfd") { // a frame of zstd
					body = "the long one"
				}
				bodies = append(bodies, body)
				if row := p.Rows[i]; strings.HasPrefix(body, "order 1") && (row.Failures != 1 || row.Attempt != 2) {
					t.Errorf("%s: %d failures, attempt %d", body, row.Failures, row.Attempt)
				}
			}
			for _, res := range c.ack(s, receipts(&p)...) {
				if res.Status != protocol.OK {
					t.Errorf("ack: %+v", res)
				}
			}
		}
	}
	expect := func(what string, want ...string) {
		t.Helper()
		if got := take(); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", what, got, want)
		}
	}
	r.beatFor(c, s, 5*time.Second) // the back-off of the one that had failed
	expect("at first", "late 0", "late 1", "order 1", "order 6", "order 7", "order 8", "order 9", "the long one")
	r.beatFor(c, s, 20*time.Second) // the session of the former holder ends, and with it its leases
	expect("when the former holder's session is over", "order 3", "order 5")
	r.clock.addWall(12 * time.Hour)
	r.beatFor(c, s, 5*time.Second)
	r.commit()
	expect("on the 25th", "delayed")
}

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

// oldDirectories are archives of testdata, by the format version of their log.
var oldDirectories = map[uint32]string{1: "version1.tar.gz", 2: "version2.tar.gz"}

// newestFormat is the format version of new segments and snapshots.
const newestFormat = 11

// The log of an old directory goes on in a segment of the newest format version, which the releases of before refuse,
// and its next snapshot has that version, too.
func TestOldVersionsGoOnInTheNewest(t *testing.T) {
	for old, archive := range oldDirectories {
		r := newRig(t, func(o *Options) { unpack(t, archive, o.Dir) })
		c := r.dial()
		c.sendBodies("orders", "one more")
		r.commit()
		sec := r.e.enter()
		version, last := r.e.node.Log.Version(), r.e.node.Log.Appended()
		sec.Unlock()
		names, err := filepath.Glob(filepath.Join(r.o.Dir, "log", "*.log"))
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			base, _ := strconv.ParseUint(strings.TrimSuffix(filepath.Base(name), ".log"), 10, 64)
			want := old
			if base+r.e.node.Journal.SegmentBytes() > last {
				want = newestFormat
			}
			if got := formatIn(t, name); got != want {
				t.Errorf("%s: %s has format version %d, want %d", archive, filepath.Base(name), got, want)
			}
		}
		if version != newestFormat {
			t.Errorf("%s: the next record lies in a segment of version %d", archive, version)
		}
		if got := r.snapshotFormat(); got != newestFormat {
			t.Errorf("%s: a snapshot has format version %d", archive, got)
		}
	}
}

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
	disk := &noSegments{FS: mmaplog.OS}
	return newRig(t, func(o *Options) {
		unpack(t, "version1.tar.gz", o.Dir)
		o.FS = disk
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

// fail ends attempts of a new group in every way that counts, and leaves checkpoints. With limits each of them would
// make a dead letter.
func (r *rig) fail(group string, limits protocol.GroupRules) {
	r.t.Helper()
	c := r.dial()
	session := c.limited(group, limits)
	c.sendBodies(group, "failed", "rejected", "with checkpoints", "expired", "lost")
	pop := popRequest(session, group, 5)
	pop.InvisibleMs = 1000
	p := c.pop(pop)
	if len(p.Rows) != 5 {
		r.t.Fatalf("%d messages", len(p.Rows))
	}
	list := receipts(&p)
	c.change(session, protocol.ChangeEntry{Receipt: list[0], Ordinal: 1, Cause: protocol.CauseFailed, Reason: "no route"},
		protocol.ChangeEntry{Receipt: list[1], Ordinal: 1, Cause: protocol.CauseReject, Reason: "no such customer"},
		protocol.ChangeEntry{Receipt: list[2], Ordinal: 1, InvisibleMs: 60_000, Checkpoint: []byte("page 7")},
		protocol.ChangeEntry{Receipt: list[4], Ordinal: 1, InvisibleMs: 60_000})
	c.call(protocol.OpCheckpoint, 0, &protocol.CheckpointRequest{Session: session, Receipt: list[2], Data: []byte("page 8")})
	r.advance(time.Minute)
}

// move moves a group that reads the topic of its name in every way that there is, and gives the answers.
func (r *rig) move(group string) map[protocol.Opcode]protocol.Status {
	r.t.Helper()
	answers, c := map[protocol.Opcode]protocol.Status{}, r.dial()
	for code, body := range map[protocol.Opcode]protocol.Body{
		protocol.OpResetGroup:  &protocol.ResetGroupRequest{Group: group, Topic: group, To: protocol.ResetToLatest},
		protocol.OpSetFilter:   &protocol.SetFilterRequest{Group: group, Topic: group, Tags: []string{"a"}},
		protocol.OpUpdateGroup: &protocol.GroupRequest{Name: group, Rules: protocol.GroupRules{From: protocol.FromLatest}},
	} {
		answers[code], _ = c.refused(code, 0, body)
	}
	return answers
}

// On a full disk such a broker starts and serves, and writes nothing that the release which made the log does not know:
// no record, and no snapshot of a higher version than the log's. Only snapshots of version 1 are not written any more.
// When there is room it goes on in the newest version.
func TestOldVersionsOnAFullDisk(t *testing.T) {
	for old := uint32(1); old <= 2; old++ {
		t.Run(fmt.Sprint("version ", old), func(t *testing.T) {
			r, disk := oldLogOnAFullDisk(t, old)
			check := func(version, snapshot uint32) {
				t.Helper()
				if got := r.snapshotFormat(); got != snapshot {
					t.Errorf("a snapshot has format version %d, want %d", got, snapshot)
				}
				sec := r.e.enter()
				got := r.e.node.Log.Version()
				sec.Unlock()
				// The requests of this test write records of every version up to 6.
				if newest := checkFormats(t, r.o.Dir); got != version || newest > version || newest < min(version, 6) {
					t.Errorf("the log goes on in version %d, want %d, and has records of version %d", got, version, newest)
				}
			}
			var limits protocol.GroupRules
			if old >= 2 { // version 1 can't say that they are in force
				limits = protocol.GroupRules{MaxFailures: 1, MaxExpiries: 1, MaxSessionLosses: 1}
			}
			for i := range 2 {
				r.clock.addWall(time.Hour)
				r.advance(time.Second)
				r.busy()
				r.fail(fmt.Sprint("group", i), limits)
				r.refusesLimits("orders")
				for code, status := range r.move(fmt.Sprint("group", i)) {
					if status != protocol.StoreFull {
						t.Errorf("%s in a log of version %d: %s", code, old, status)
					}
				}
				check(old, 2)
				r.restart()
			}
			disk.room.Store(true)
			r.restart()
			r.clock.addWall(time.Hour)
			r.busy()
			r.fail("group", limits)
			for code, status := range r.move("group") {
				if status != protocol.OK {
					t.Errorf("%s in a new log: %s", code, status)
				}
			}
			c, session := r.fitting("fitted")
			c.send("fitted", asking("slow", 300_000))
			r.commit()
			c.pop(popRequest(session, "fitted", 1))
			r.commit()
			r.dial().limit("orders", 0, 1<<30)
			r.dial().ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "assigned", Rules: protocol.GroupRules{Assigned: true}}, nil)
			r.commit()
			check(newestFormat, newestFormat)
		})
	}
}
