package broker

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// oldDirectories are archives of testdata, by the format version of their log.
var oldDirectories = map[uint32]string{1: "version1.tar.gz", 2: "version2.tar.gz"}

// The log of an old directory goes on in a segment of the newest format version, which the releases of before refuse,
// and its next snapshot has that version, too.
func TestOldVersionsGoOnInTheNewest(t *testing.T) {
	t.Parallel()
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

// Ending the old segment early would take the space that sends and pops had under the previous release.
func TestANearlyFullDiskDefersTheNewFormat(t *testing.T) {
	t.Parallel()
	const segment, gib = 64 << 10, 1 << 30
	for _, x := range []struct {
		name        string
		watermark   int
		free, total int64
		want        uint32
	}{
		{"beyond the watermark", 90, 50 * segment, 1000 * segment, 12},
		{"half a segment below the watermark", 90, 100*segment + segment/2, 1000 * segment, 12},
		{"three segments below the watermark", 90, 103 * segment, 1000 * segment, newestFormat},
		{"a large disk that other programs have nearly filled", AutoWatermark, 39 * gib, 500 * gib, newestFormat},
		{"without a watermark", 0, 50 * segment, 1000 * segment, newestFormat},
	} {
		t.Run(x.name, func(t *testing.T) {
			disk := newSmallDisk(noReserve{unsyncedFS{mmaplog.OS}}, x.free, x.total)
			r := newRig(t, func(o *Options) {
				mixedOptions(o)
				unpack(t, "version12.tar.gz", o.Dir)
				o.FS, o.Watermark = disk, x.watermark
			})
			log := r.e.Log()
			keptSegment := log.SameSegment(log.Recovery().End, log.Appended())
			if log.Version() != x.want || keptSegment != (x.want == 12) {
				t.Errorf("the format is %d, want %d; the log has kept its segment: %t", log.Version(), x.want, keptSegment)
			}
			if got := r.snapshotFormat(); got != x.want {
				t.Errorf("a snapshot has format %d, want %d", got, x.want)
			}
			disk.free.Store(x.total / 2)
			r.restart()
			if got := r.e.Log().Version(); got != newestFormat {
				t.Errorf("after a restart with free space, the format is %d", got)
			}
		})
	}
}

func TestADeferredFormatBeginsWithTheNextSegment(t *testing.T) {
	t.Parallel()
	const segment = 64 << 10
	disk := newSmallDisk(noReserve{unsyncedFS{mmaplog.OS}}, 100*segment+segment/2, 1000*segment)
	r := newRig(t, func(o *Options) {
		mixedOptions(o)
		unpack(t, "version12.tar.gz", o.Dir)
		o.FS, o.Watermark = disk, 90
	})
	c, log := r.as("root"), r.e.Log()
	if a := c.refusedSend("t", replacing("k", time.Hour, "x")); !strings.Contains(a.Refusal, "restart the broker") {
		t.Errorf("the answer to a replacement is %+v", a)
	}
	for log.SameSegment(log.Recovery().End, log.Appended()) {
		c.sendBodies("t", strings.Repeat("x", segment/16))
	}
	if log.Version() != newestFormat {
		t.Errorf("the next segment has format %d", log.Version())
	}
	r.commit()
	checkFormats(t, r.o.Dir)
}

// On a full disk such a broker starts and serves, and writes nothing that the release which made the log does not know:
// no record, and no snapshot of a higher version than the log's. Only snapshots of version 1 are not written any more.
// When there is room it goes on in the newest version.
func TestOldVersionsOnAFullDisk(t *testing.T) {
	t.Parallel()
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
				r.issuesNoRuns(fmt.Sprint("batch", i))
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
