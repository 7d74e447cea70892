package broker

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// firstStateRecord returns the first record from a position on that the log has not written by itself.
func firstStateRecord(t *testing.T, dir string, from uint64) (first codec.Type) {
	t.Helper()
	log, err := mmaplog.OpenReader(nil, dir)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	_, err = log.Scan(0, func(rec mmaplog.Record) error {
		if h := rec.Header; first == 0 && h.Position >= from && h.Type != codec.TypeEpoch && h.Type != codec.TypeSegmentEnd {
			first = h.Type
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return first
}

// Ending the old segment early would take the space that sends and pops had under the previous release.
func TestAnOldLogContinuesInItsSegmentAfterAFormatRecord(t *testing.T) {
	t.Parallel()
	for old, archive := range map[uint32]string{1: "version1.tar.gz", 2: "version2.tar.gz"} {
		r := newRig(t, func(o *Options) { unpack(t, archive, o.Dir) })
		c, log := r.dial(), r.e.Log()
		oldEnd, segmentBytes := log.Recovery().End, r.e.node.Journal.SegmentBytes()
		if got := r.snapshotFormat(); got != newestFormat {
			t.Errorf("%s: a snapshot has format version %d", archive, got)
		}
		if first := firstStateRecord(t, r.o.Dir, oldEnd); first != codec.TypeFormat || log.Version() != old {
			t.Errorf("%s: the first new record has type %d, and its segment version %d", archive, first, log.Version())
		}
		next := mmaplog.SegmentPath(r.o.Dir, (oldEnd/segmentBytes+1)*segmentBytes)
		if got := formatIn(t, next); got != newestFormat {
			t.Errorf("%s: the next segment has version %d, so releases that know no FORMAT record do not refuse it", archive, got)
		}

		for log.SameSegment(oldEnd, log.Appended()) {
			c.sendBodies("orders", strings.Repeat("x", int(segmentBytes/16)))
			r.commit()
		}
		if log.Version() != newestFormat {
			t.Errorf("%s: the log continues in a segment of version %d", archive, log.Version())
		}
		checkFormats(t, r.o.Dir)
	}
}

func TestALogGetsTheFormatRecordOnlyAtItsFirstStart(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*Options){
		"new":      func(*Options) {},
		"upgraded": func(o *Options) { unpack(t, "version2.tar.gz", o.Dir) },
	} {
		r := newRig(t, change)
		if got := r.e.node.State.Format(); got != newestFormat {
			t.Errorf("the state of the %s directory has format %d", name, got)
		}
		r.restart()
		r.dial().sendBodies("orders", "x")
		r.commit()
		if first := firstStateRecord(t, r.o.Dir, r.e.Log().Recovery().End); first == codec.TypeFormat {
			t.Errorf("a restart of the %s directory appends a FORMAT record", name)
		}
	}
}

// A broker without room for another segment serves every request from its old one.
func TestAnOldLogOnAFullDiskHasAllFeatures(t *testing.T) {
	t.Parallel()
	for old := uint32(1); old <= 2; old++ {
		t.Run(fmt.Sprint("version ", old), func(t *testing.T) {
			r, _ := oldLogOnAFullDisk(t, old)
			r.clock.addWall(time.Hour)
			r.busy()
			r.fail("group", protocol.GroupRules{MaxFailures: 1, MaxExpiries: 1, MaxSessionLosses: 1})
			for code, status := range r.move("group") {
				if status != protocol.OK {
					t.Errorf("%s: %s", code, status)
				}
			}
			r.writeStatedRules("stated")
			r.commit()
			if needed := checkFormats(t, r.o.Dir); needed < codec.BaseFormat || r.e.Log().Version() != old {
				t.Errorf("the records need version %d, and lie in a segment of version %d", needed, r.e.Log().Version())
			}
			r.restart()
		})
	}
}
