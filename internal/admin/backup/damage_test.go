package backup

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/badsector"
	"github.com/leasemq/leasemq/mmaplog"
)

// dying is a broker on a disk that can lose sectors. It takes no snapshots by itself.
type dying struct {
	*running
	dir   string
	pages badsector.Pages
	sent  int
}

func startDying(t *testing.T) *dying {
	d := &dying{dir: t.TempDir()}
	d.running = startChanged(t, d.dir, func(o *broker.Options) { o.Internal.FS, o.SnapshotBytes = d.pages.On(mmaplog.OS), 1<<30 })
	must(t, d.CreateTopicWith(within(t), "t", client.TopicOptions{Queues: 1}))
	return d
}

func jobName(i int) string { return fmt.Sprintf("job-%04d", i) }

func (d *dying) sendJobs(n int) {
	for range n {
		d.send(jobName(d.sent))
		d.sent++
	}
	must(d.t, d.engine.Log().Sync())
}

func flipAt(t *testing.T, path string, offset int64) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	var b [1]byte
	_, err = f.ReadAt(b[:], offset)
	must(t, err)
	_, err = f.WriteAt([]byte{b[0] ^ 1}, offset)
	must(t, err)
}

func (d *dying) flip(job int) (undo func()) {
	path, offset := badsector.Find(d.t, mmaplog.OS, d.dir, jobName(job))
	flipAt(d.t, path, offset)
	return func() { flipAt(d.t, path, offset) }
}

// restoredJobs restores a backup, and returns how many jobs a group gets from it.
func restoredJobs(t *testing.T, dir, group string) int {
	t.Helper()
	data := t.TempDir()
	_, err := FromDirectory(within(t), dir, data, nil)
	must(t, err)
	return len(start(t, data).drain(group))
}

func TestBackupOfADamagedLogCanBeRestored(t *testing.T) {
	for name, job := range map[string]int{"old record": 3, "last record": 79} {
		t.Run(name, func(t *testing.T) {
			d, dir := startDying(t), t.TempDir()
			d.sendJobs(80)
			d.flip(job)
			if lost := d.backUp(dir, Options{}).Lost; len(lost) != 1 || lost[0].Bytes > 1200 {
				t.Errorf("the backup reports the damage %v, want one record", lost)
			}
			if got := restoredJobs(t, dir, "g"); got != 79 {
				t.Errorf("the restored broker has %d jobs, want 79", got)
			}
		})
	}
}

func TestDamageThatAppearsDuringABackupFailsOnlyThatRun(t *testing.T) {
	d, dir := startDying(t), t.TempDir()
	d.sendJobs(20)
	d.backUp(dir, Options{})
	d.sendJobs(20)
	flip := sync.OnceFunc(func() { d.flip(30) })
	_, err := ToDirectory(within(t), d.Client, dir, Options{Progress: func(Progress) { flip() }})
	if err == nil || !strings.Contains(err.Error(), "run the backup again") {
		t.Fatalf("the backup has the result %v", err)
	}
	if got := restoredJobs(t, dir, "g"); got != 20 {
		t.Errorf("the previous backup has %d jobs, want 20", got)
	}
	if lost := d.backUp(dir, Options{}).Lost; len(lost) != 1 {
		t.Errorf("the next backup lacks %v, want one place", lost)
	}
	if got := restoredJobs(t, dir, "g"); got != 39 {
		t.Errorf("the next backup has %d jobs, want 39", got)
	}
}

func TestBackupKeepsRecordsThatTheBrokerHasLostSince(t *testing.T) {
	d, dir := startDying(t), t.TempDir()
	d.sendJobs(20)
	d.backUp(dir, Options{})
	d.sendJobs(20)
	d.flip(3)
	d.pages.Lose(badsector.Find(t, mmaplog.OS, d.dir, jobName(10)))
	if lost := d.backUp(dir, Options{}).Lost; len(lost) > 0 {
		t.Errorf("the backup lacks %v", lost)
	}
	if got := restoredJobs(t, dir, "g"); got != 40 {
		t.Errorf("the restored broker has %d jobs, want 40", got)
	}
}

func TestBackupContinuesAfterItsLastRecordIsLostOnTheBroker(t *testing.T) {
	d, dir := startDying(t), t.TempDir()
	d.sendJobs(20)
	last := d.backUp(dir, Options{}).LastPosition
	d.sendJobs(20)
	d.pages.Lose(mmaplog.SegmentPath(d.dir, 0), int64(last))
	d.backUp(dir, Options{})
	if got := restoredJobs(t, dir, "g"); got < 36 {
		t.Errorf("the restored broker has %d jobs, want all but those of one page", got)
	}
}

func TestDamagedSegmentIsCopiedAgainOnceTheBrokerHasRepairedIt(t *testing.T) {
	for _, release := range []string{"this release", "0.5"} {
		t.Run(release, func(t *testing.T) {
			d, dir := startDying(t), t.TempDir()
			d.sendJobs(150)
			repair := d.flip(3)
			m := d.backUp(dir, Options{}).Manifest
			if release == "0.5" { // it marks no file as intact
				for i := range m.Files {
					m.Files[i].Intact = false
				}
				must(t, os.WriteFile(pathIn(dir, manifestName), m.encode(), 0o600))
			}
			if r := d.backUp(dir, Options{}); len(r.Lost) != 1 || len(r.Damaged) > 0 {
				t.Errorf("while the damage lasts, the backup lacks %v and has replaced %v", r.Lost, r.Damaged)
			}
			repair()
			if r := d.backUp(dir, Options{Check: true}); len(r.Lost) > 0 || len(r.Damaged) != 1 {
				t.Errorf("after the repair, the backup lacks %v and has replaced %v", r.Lost, r.Damaged)
			}
			if got := restoredJobs(t, dir, "g"); got != 150 {
				t.Errorf("the restored broker has %d jobs, want 150", got)
			}
		})
	}
}

func TestUnreadableSectorUnderADoneJobOnlyWarns(t *testing.T) {
	for name, job := range map[string]int{"with the segment's header": 0, "among records": 30} {
		t.Run(name, func(t *testing.T) {
			d := startDying(t)
			d.sendJobs(80)
			d.drain("g")
			d.sendJobs(5)
			d.pages.Lose(badsector.Find(t, mmaplog.OS, d.dir, jobName(job)))
			var stream bytes.Buffer
			r, err := ToStream(within(t), d.Client, &stream, Options{})
			must(t, err)
			dir, data := t.TempDir(), t.TempDir()
			if lost := d.backUp(dir, Options{}).Lost; len(lost) != 1 || len(r.Lost) != 1 {
				t.Errorf("the directory lacks %v and the stream %v, want one place each", lost, r.Lost)
			}
			_, err = FromStream(within(t), &stream, data, nil)
			must(t, err)
			if a, b := restoredJobs(t, dir, "g"), len(start(t, data).drain("g")); a != 5 || b != 5 {
				t.Errorf("the restored brokers have %d and %d open jobs, want 5", a, b)
			}
		})
	}
}

func TestBackupDoesWithoutADamagedSnapshotKeyOrHeader(t *testing.T) {
	d, dir := startDying(t), t.TempDir()
	d.sendJobs(80)
	_, err := d.engine.Snapshot()
	must(t, err)
	snapshots, _ := filepath.Glob(filepath.Join(d.dir, "snapshots", "*.snap"))
	flipAt(t, snapshots[0], 90)
	flipAt(t, filepath.Join(d.dir, keyName), 3)
	flipAt(t, mmaplog.SegmentPath(d.dir, 0), 9)
	for _, f := range d.backUp(dir, Options{}).Files {
		if !f.Intact {
			t.Errorf("%s is damaged", f.Name)
		}
	}
	if got := restoredJobs(t, dir, "g"); got != 80 {
		t.Errorf("the restored broker has %d jobs, want 80", got)
	}
}

func TestCheckerReportsThatItHasSkippedANewerFormat(t *testing.T) {
	d, dir := startDying(t), t.TempDir()
	d.sendJobs(3)
	report := d.backUp(dir, Options{})
	if report.Unchecked {
		t.Error("the current format was not checked")
	}
	segment := report.Files[len(report.Files)-1]
	b, err := os.ReadFile(pathIn(dir, segment.Name))
	must(t, err)
	binary.LittleEndian.PutUint32(b[8:], codec.NewestFormat+1)
	clear(b[12:16])
	binary.LittleEndian.PutUint32(b[12:], codec.Checksum(0, b[:mmaplog.FirstPosition]))

	var check checker
	_, err = check.check(bytes.NewReader(b), &segment)
	must(t, err)
	if !check.skipped || segment.Intact {
		t.Errorf("the segment counts as skipped: %t, and as intact: %t", check.skipped, segment.Intact)
	}
}

// Brokers up to 0.5 serve their files as they are, so the client must refuse such damage itself.
func TestDamageThatPreventsARestoreIsRefused(t *testing.T) {
	d, dir := startDying(t), t.TempDir()
	d.sendJobs(20)
	snapshot, err := d.engine.Snapshot()
	must(t, err)
	d.sendJobs(20)
	m := d.backUp(dir, Options{}).Manifest
	segment := m.Files[2].Name
	for _, c := range []struct {
		what, file string
		offset     uint64
		fatal      bool
	}{
		{"key", keyName, 3, true},
		{"snapshot", m.Files[1].Name, 90, true},
		{"header", segment, 9, true},
		{"old record", segment, 3000, false},
		{"record before the snapshot", segment, snapshot.Position - 16, true},
		{"replayed record", segment, snapshot.Position + 3000, true},
		{"last record", segment, m.LastPosition + 30, true},
	} {
		var check checker
		var all []Damage
		var failed error
		for _, f := range m.Files {
			b, err := os.ReadFile(pathIn(dir, f.Name))
			must(t, err)
			if crc32.Checksum(b[:f.Bytes], castagnoli) != f.CRC {
				t.Fatalf("%s differs from the manifest", f.Name)
			}
			if f.Name == c.file {
				b[c.offset] ^= 1
			}
			found, err := check.check(bytes.NewReader(b), &f)
			all, failed = append(all, found...), errors.Join(failed, err, check.refuseFatal(found))
		}
		if errors.Is(failed, errDamaged) != c.fatal || !c.fatal && len(all) != 1 {
			t.Errorf("a damaged %s yields the warnings %v and the error %v", c.what, all, failed)
		}
	}
}
