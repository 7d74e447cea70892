package replica

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/internal/testing/crashfs"
	"github.com/leasemq/leasemq/mmaplog"
)

func newDisk() *disk { return crashfs.New[mmaplog.File, mmaplog.Mapping]() }

func optionsOn(d *disk, name string) Options {
	return Options{Name: name, Members: []string{"a", "b", "c"}, Secret: []byte("secret"), Broker: broker.Options{Dir: "data", SegmentBytes: 64 << 10, Internal: enginehook.Options{FS: d}}}
}

func open(t *testing.T, o Options) *Replica {
	t.Helper()
	r, err := New(o)
	must(t, err)
	t.Cleanup(r.dir.close)
	return r
}

// found returns node a of a new cluster, and the two others, which have not met anybody.
func found(t *testing.T, d *disk) (a, b, c *Replica) {
	a, b, c = open(t, optionsOn(d, "a")), open(t, optionsOn(newDisk(), "b")), open(t, optionsOn(newDisk(), "c"))
	must(t, a.Meet(b.Identity()))
	if a.Identity().Cluster != "" {
		t.Fatal("the cluster was founded before all nodes had answered")
	}
	must(t, a.Meet(c.Identity()))
	return a, b, c
}

func wantError(t *testing.T, err error, part string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), part) {
		t.Errorf("got the error %v, want one with %q", err, part)
	}
}

type unwritableFile struct{ mmaplog.File }

func (unwritableFile) WriteAt([]byte, int64) (int, error) { return 0, syscall.EIO }

// The exit code of a node depends on this error.
func TestFailedWriteOfTheStateIsAStoreFailure(t *testing.T) {
	a, _, _ := found(t, newDisk())
	a.dir.file = unwritableFile{a.dir.file}
	if err := a.dir.update(func(s *state) { s.Term++ }); !errors.Is(err, broker.ErrStoreFailed) || !errors.Is(err, syscall.EIO) {
		t.Errorf("got the error %v, want ErrStoreFailed and its cause", err)
	}
}

func TestNodesAgreeOnTheCluster(t *testing.T) {
	a, b, c := found(t, newDisk())
	must(t, b.Meet(c.Identity()))
	before := a.Identity()
	before.Cluster, before.Founders = "", nil
	must(t, b.Meet(before))
	must(t, c.Meet(a.Identity()))
	for _, r := range []*Replica{a, b, c} {
		<-r.Founded()
		if s := r.dir.load(); s.Cluster != a.Identity().Cluster || string(s.ReceiptKey) != string(a.dir.load().ReceiptKey) {
			t.Errorf("node %s has founded another cluster", s.Name)
		}
	}
}

func TestStrangersAreRefused(t *testing.T) {
	a, b, _ := found(t, newDisk())
	other, _, _ := found(t, newDisk())
	otherB := other.Identity()
	otherB.Name, otherB.ID = "b", otherB.Founders["b"]
	wantError(t, a.Meet(otherB), "belongs to cluster")
	wantError(t, a.Meet(a.Identity()), "two nodes have the name")

	withData := func(name string) Identity {
		id := open(t, optionsOn(newDisk(), name)).Identity()
		id.HasData = true
		return id
	}
	wantError(t, a.Meet(withData("b")), "has the data of a single broker")
	wantError(t, checkPair(withData("a"), withData("b")), "both have the data")

	o := optionsOn(newDisk(), "c")
	o.Broker.SegmentBytes = 1 << 20
	wantError(t, b.Meet(open(t, o).Identity()), "--segment-size")
	o = optionsOn(newDisk(), "d")
	o.Members = []string{"a", "b", "d"}
	wantError(t, b.Meet(open(t, o).Identity()), "does not list")
	o = optionsOn(newDisk(), "a")
	o.Members = []string{"a", "b", "d"}
	wantError(t, b.Meet(open(t, o).Identity()), "give all founders the same")
}

func TestWrongDirectoriesAndSettingsAreRefused(t *testing.T) {
	d := newDisk()
	found(t, d)
	for want, change := range map[string]func(*Options){
		`belongs to node "a"`:     func(o *Options) { o.Name = "b" },
		"at least 3 nodes":        func(o *Options) { o.Members = []string{"a", "b"} },
		"does not list this node": func(o *Options) { o.Name = "d" },
		"--fsync always":          func(o *Options) { o.Broker.Fsync = mmaplog.SyncInterval },
	} {
		o := optionsOn(d.Clone(), "a")
		change(&o)
		_, err := New(o)
		wantError(t, err, want)
	}
	_, err := broker.Open(broker.Options{Dir: "data", Internal: enginehook.Options{FS: d.Clone()}})
	wantError(t, err, "belongs to a cluster")
}

func TestVoteSurvivesPowerFailuresAndOneDamagedCopy(t *testing.T) {
	d := newDisk()
	a, _, _ := found(t, d)
	d.Put("data/log/00000000000000000000.log", nil)
	rnd := rand.New(rand.NewPCG(1, 2))
	for term, flushed := uint64(1), uint64(0); term < 300; term++ {
		d.FreezeAt(1 + rnd.IntN(6))
		if a.dir.update(func(s *state) { s.Term, s.Vote = term, term }) == nil {
			flushed = term
		}
		if d = d.Crash(rnd); flushed == term {
			d.Poke(filepath.Join("data", quorum.StateFile), func(b []byte) { b[rnd.IntN(len(b))]++ })
		}
		a = open(t, optionsOn(d, "a"))
		if s := a.dir.load(); s.Term < flushed || s.Vote != s.Term {
			t.Fatalf("term %d was flushed, and the node has term %d and vote %d", flushed, s.Term, s.Vote)
		}
	}
}

func TestNodeThatWaitsForItsPeersCanBeStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk()
		r, err := New(optionsOn(d, "a"))
		must(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		must(t, r.Run(ctx))
		if again := open(t, optionsOn(d, "a")); again.Identity().ID != r.Identity().ID {
			t.Error("the node has a new ID")
		}
	})
}

func TestDataThatArrivesBeforeTheFoundingIsNotTakenForEmpty(t *testing.T) {
	d := newDisk()
	open(t, optionsOn(d, "b"))
	d = d.Kill()
	log, err := mmaplog.Open(mmaplog.Options{
		Dir: "data", FS: d, IO: mmaplog.IOStaged, SegmentBytes: 64 << 10, Logger: slog.New(slog.DiscardHandler),
	}, nil)
	must(t, err)
	must(t, errors.Join(log.Start(1, 0, 0), log.Close()))
	a, _, _ := found(t, newDisk())
	wantError(t, open(t, optionsOn(d, "b")).Meet(a.Identity()), "has the data of a single broker")
}
