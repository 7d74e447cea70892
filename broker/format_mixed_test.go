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

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/inspect"
	"github.com/leasemq/leasemq/protocol"
)

// A mixed directory holds the results of many features, both in a snapshot and in the log behind it. Its archive also
// has a description of the contents, made by the version that wrote it. Every later version must describe it alike.

const descriptionFile = "description.txt"

func mixedOptions(o *Options) {
	o.SegmentBytes, o.Retention.Age = 64<<10, time.Second
	o.Clock.(*testClock).wall = christmas
}

var newArchive = flag.String("new-archive", "", "store the directory of TestMixedDirectory in testdata under this name")

// TestMixedDirectory writes a mixed directory in the current format, and checks that it has the newest record types.
func TestMixedDirectory(t *testing.T) {
	t.Parallel()
	dir := putMixed(t, func(r *rig, prefix string) {
		r.writeRecordsOfVersion7(prefix)
		r.writeResults(prefix + "results")
		r.writeScheduleControl(prefix + "paused")
		r.writeTracebacks(prefix)
		r.dial().makeBackup(true)
		r.dial().ok(protocol.OpMove, 0, &protocol.MoveRequest{Cancel: true, Force: true}, nil) // numbers the site
		r.writeEarlierSite(prefix + "main:7651")
		r.writeLateRetry(prefix + "late")
		r.writeRetriedDeadLetter(prefix + "revived")
		r.writeLateWithoutDelivery(prefix + "missed")
		r.writeSteps(prefix + "steps")
		r.writeStepRecovery(prefix + "recovery")
		r.writeStepTries(prefix + "tries")
		r.writeFormerTopic(prefix + "former")
		r.writeKeyHolders(prefix + "holders")
		r.writeReplacements(prefix + "replaced")
		r.writeStatedRules(prefix + "stated")
		r.writeKeyRates(prefix + "quotas")
		r.writeKeyOverrides(prefix + "overrides")
		r.writeBookings(prefix + "budget")
		r.writeUniqueRules(prefix + "tagged")
		r.writeWorker(prefix + "worker")
		r.writeTaskGroups(prefix + "tasks")
		r.writeBlocks(prefix + "blocks")
		r.writeInterruptions(prefix + "interrupted")
		r.writeReaders(prefix)
		r.writeShards()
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
	wantAllRecordsOf(t, dir, 12)
	wantAllOfVersion14(t, dir)
	wantAllOfVersion15(t, dir)
	wantAllRecordsOf(t, dir, 16)
	wantRows(t, dir, codec.RowWorker, codec.RowTaskGroups, codec.RowKeyTag, codec.RowMemberCopy)
	wantRows(t, dir, codec.RowJobTries, codec.RowStepTries)
	wantRows(t, dir, codec.RowKeyOverride, codec.RowKeyWindow, codec.RowAccount)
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
	r.writeExcusedLoss("old-excused")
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
	r.writeStepRecovery("kept-recovery") // retention has ended the steps of the earlier finished job
	r.commit()
	r.take()

	r.writeExcusedLoss("new-excused") // first, because its restart takes a snapshot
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

func (r *rig) writeEarlierSite(addr string) {
	request := protocol.CompareSitesRequest{Earlier: []protocol.SiteAddress{{Addr: addr}}}
	request.Proof = r.e.node.SiteProver().OfComparison(request)
	r.dial().ok(protocol.OpCompareSites, 0, &request, new(protocol.CompareSitesAnswer))
}

// writeBlocks leaves unfinished jobs with keys in blocks. Some are grouped by queue, and one has breaks.
func (r *rig) writeBlocks(name string) {
	c := r.dial()
	c.createTopic(name, 2)
	messages := compressibleMessages(name, 6, 100)
	for i := range messages {
		messages[i].Tag, messages[i].Key, messages[i].OrderKey = "tag", fmt.Sprint("key", i), fmt.Sprint("order", i)
	}
	r.sendBlocks(name, packing{queues: 2}, messages...)
	r.sendBlocks(name, packing{uncompressed: true}, messages...)
	c.failOnce(c.limited(name, protocol.GroupRules{MaxFailures: 1}), name, "no")
}
