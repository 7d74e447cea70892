package broker_test

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"flag"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/internal/testing/archives"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

// archivedBroker is a broker on the directory of an archive, in a testing/synctest bubble.
type archivedBroker struct {
	t       *testing.T
	archive archives.Archive
	files   archives.Directory
	disk    *archives.Disk
	options broker.Options
	engine  *broker.Engine
	server  *brokertest.Server
}

// withArchive calls test with a broker that has not started yet.
func withArchive(t *testing.T, a archives.Archive, files archives.Directory, test func(*testing.T, *archivedBroker)) {
	synctest.Test(t, func(t *testing.T) {
		a.SetClock()
		b := &archivedBroker{t: t, archive: a, files: files, disk: archives.NewDisk()}
		b.options = broker.Options{
			Dir: testdir.New(t), IO: mmaplog.IOStaged, RingBytes: 1 << 20, Retention: broker.Retention{Age: -1},
			Clock:    brokertest.NewClock(),
			Internal: enginehook.Options{FS: b.disk, Seed: 1},
		}
		files.Put(t, b.disk, b.options.Dir)
		test(t, b)
	})
}

func (b *archivedBroker) start() *client.Client {
	b.t.Helper()
	var err error
	if b.engine, err = broker.Open(b.options); err != nil {
		b.t.Fatal(err)
	}
	b.server = brokertest.New(b.engine)
	b.t.Cleanup(func() {
		b.server.Close()
		if err := errors.Join(b.engine.Check(), b.engine.Err(), b.engine.Close()); err != nil {
			b.t.Error(err)
		}
	})
	return b.archive.Dial(b.t, b.server.Dial)
}

func (b *archivedBroker) afterPowerLoss() archives.Directory {
	return b.files.AfterPowerLoss(b.disk, b.options.Dir, rand.New(rand.NewPCG(testsize.Seed(), uint64(b.disk.Ops()))))
}

// wantWhole starts the broker, which must serve all of its archive and continue in the newest format.
func (b *archivedBroker) wantWhole() {
	b.t.Helper()
	b.archive.WantWhole(b.t, b.start())
	b.wantNewestFormat()
}

func (b *archivedBroker) wantNewestFormat() {
	b.t.Helper()
	synctest.Wait() // the start does not wait for the flush of its FORMAT record
	if format := b.afterPowerLoss().Format(b.t); format != codec.NewestFormat {
		b.t.Errorf("the log continues in format %d", format)
	}
}

// powerLossesOfAStart returns what a power loss can leave before each write and flush of the log, and after the start.
func powerLossesOfAStart(t *testing.T, a archives.Archive, files archives.Directory) (left []archives.Directory) {
	withArchive(t, a, files, func(t *testing.T, b *archivedBroker) {
		var mu sync.Mutex
		record := func() {
			mu.Lock()
			defer mu.Unlock()
			left = append(left, b.afterPowerLoss())
		}
		b.disk.SetFault(func(op, name string) error {
			if (op == "write" || op == "flush") && strings.Contains(name, ".log") {
				record()
			}
			return nil
		})
		b.start()
		time.Sleep(10 * time.Millisecond)
		b.disk.SetFault(nil)
		record()
	})
	return left
}

func TestEveryArchiveOpensWhole(t *testing.T) {
	t.Parallel()
	archives.Each(t, archives.Single, func(t *testing.T, a archives.Archive, dirs []archives.Directory) {
		files := dirs[0]
		if format := files.Format(t); format != a.Format {
			t.Fatalf("the archive has format %d, want %d", format, a.Format)
		}
		if a.HasFeaturesOf16() {
			files.WantAllOfFormat16(t)
		}
		t.Run("normally", func(t *testing.T) {
			withArchive(t, a, files, func(t *testing.T, b *archivedBroker) {
				b.wantWhole()
				a.WantJobsToContinue(t, b.server.Dial)
			})
		})
		t.Run("on a nearly full disk", func(t *testing.T) {
			withArchive(t, a, files, func(t *testing.T, b *archivedBroker) {
				release := archives.Fill(b.disk)
				b.options.Watermark = broker.AutoWatermark
				c := b.start()
				b.wantNewestFormat()
				release() // a full disk refuses pops
				a.WantWhole(t, c)
			})
		})
		t.Run("after a crash", func(t *testing.T) {
			left := powerLossesOfAStart(t, a, files)
			first := slices.IndexFunc(left, func(d archives.Directory) bool { return d.Format(t) == codec.NewestFormat })
			if a.Format == codec.NewestFormat { // it needs no FORMAT record
				first = len(left) - 1
			}
			if first < 1 {
				t.Fatalf("%d crashes do not lie on both sides of the FORMAT record: the first after it is %d", len(left), first)
			}
			for name, files := range map[string]archives.Directory{"before FORMAT": left[first-1], "after FORMAT": left[first]} {
				t.Run(name, func(t *testing.T) {
					withArchive(t, a, files, func(_ *testing.T, b *archivedBroker) { b.wantWhole() })
				})
			}
		})
	})
}

var newFeaturesArchive = flag.String("new-features-archive", "", "store the directory of TestWriteArchive in testdata")

// TestWriteArchive lets a client fill a directory, before and after a snapshot.
func TestWriteArchive(t *testing.T) {
	if *newFeaturesArchive == "" {
		t.Skip("only with -new-features-archive")
	}
	dir := testdir.New(t)
	synctest.Test(t, func(t *testing.T) {
		e, err := broker.Open(broker.Options{
			Dir: dir, SegmentBytes: 64 << 10, IO: mmaplog.IOStaged, RingBytes: 1 << 20, Clock: brokertest.NewClock(),
		})
		if err != nil {
			t.Fatal(err)
		}
		server := brokertest.New(e)
		defer e.Abort() // without a further snapshot
		defer server.Close()
		c := archives.Archive{}.Dial(t, server.Dial)
		time.Sleep(time.Second)
		archives.WriteFormat16(t, c, "old-")
		time.Sleep(time.Second)
		if _, err := e.Snapshot(); err != nil {
			t.Fatal(err)
		}
		archives.WriteFormat16(t, c, "new-")
		time.Sleep(time.Second)
	})
	// Released archives must not change, so none is replaced.
	f, err := os.OpenFile(filepath.Join("testdata", *newFeaturesArchive), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	zipped := gzip.NewWriter(f)
	files := tar.NewWriter(zipped)
	if err := errors.Join(files.AddFS(os.DirFS(dir)), files.Close(), zipped.Close(), f.Close()); err != nil {
		t.Fatal(err)
	}
}
