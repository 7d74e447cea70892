package replica

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/admin/inspect"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/internal/testing/archives"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

// archivedCluster is a cluster on the directories of an archive.
type archivedCluster struct {
	*story
	archive archives.Archive
	dirs    []archives.Directory // by node
}

// unconfirmedBody begins the message that only the former leader has stored, in the archives that have one.
const unconfirmedBody = "------------------------------"

// withArchive starts a cluster in a bubble and calls test. change may adjust the cluster before its nodes start.
func withArchive(t *testing.T, a archives.Archive, dirs []archives.Directory, change func(*cluster), test func(*testing.T, archivedCluster)) {
	synctest.Test(t, func(t *testing.T) {
		a.SetClock()
		c := newCluster(t, 1, len(dirs), func(c *cluster) {
			for i, x := range c.nodes {
				dirs[i].Put(t, x.disk, x.dir)
				if dirs[i].LogContains(unconfirmedBody) { // the message would survive if this node won the election
					c.net.isolate(x)
					time.AfterFunc(10*time.Second, c.net.heal)
				}
			}
			if change != nil {
				change(c)
			}
		})
		test(t, archivedCluster{&story{cluster: c, ctx: t.Context()}, a, dirs})
	})
}

// afterPowerLoss returns what a power loss of all nodes at this moment could leave.
func (c archivedCluster) afterPowerLoss() (left []archives.Directory) {
	for i, x := range c.nodes {
		left = append(left, c.dirs[i].AfterPowerLoss(x.disk, x.dir, rand.New(rand.NewPCG(testsize.Seed(), uint64(x.disk.Ops())))))
	}
	return left
}

// inNewestFormat counts the directories whose log has the newest format.
func inNewestFormat(t *testing.T, dirs []archives.Directory) (count int) {
	for _, d := range dirs {
		if d.Format(t) == codec.NewestFormat {
			count++
		}
	}
	return count
}

// hasNewestFormat reports whether all nodes write the newest format, and would after a power loss. An archive of that
// format gets no new FORMAT record, and retention may delete its own, which the snapshots replace.
func (c archivedCluster) hasNewestFormat() bool {
	if slices.ContainsFunc(c.nodes, func(x *node) bool { return x.format() != codec.NewestFormat }) {
		return false
	}
	return c.archive.Format == codec.NewestFormat || inNewestFormat(c.t, c.afterPowerLoss()) == len(c.nodes)
}

// wantWholeCluster checks that the cluster serves all of its archive, and that all nodes continue in the newest format.
func wantWholeCluster(t *testing.T, c archivedCluster) {
	c.archive.WantWhole(t, c.archive.Dial(t, c.connect))
	c.wantVoters("abc")
	c.wantEqualNodes()
	if !c.hasNewestFormat() {
		t.Error("not all nodes continue in the newest format")
	}
}

// powerLossesOfAStart returns what a power loss can leave after each disk operation of a cluster's first seconds.
func powerLossesOfAStart(t *testing.T, a archives.Archive, dirs []archives.Directory) (left [][]archives.Directory) {
	withArchive(t, a, dirs, nil, func(t *testing.T, c archivedCluster) {
		numNewest := 0 // in the last entry of left
		for began, seen := time.Now(), 0; len(left) < 2 || c.leader() == nil || numNewest < len(dirs); {
			if time.Since(began) > time.Minute {
				t.Fatal("the cluster does not continue in the newest format")
			}
			time.Sleep(500 * time.Microsecond)
			synctest.Wait()
			ops := 0
			for _, x := range c.nodes {
				ops += x.disk.Ops()
			}
			if ops != seen {
				left, seen = append(left, c.afterPowerLoss()), ops
				numNewest = inNewestFormat(t, left[len(left)-1])
			}
		}
	})
	return left
}

func wantVerified(t *testing.T, dir string) {
	t.Helper()
	if report, err := inspect.Verify(t.Context(), dir); err != nil || !report.Good {
		t.Errorf("the verification gives %+v, %v", report, err)
	}
}

// wantWholeRestore restores a backup of the cluster as a single broker, which must serve all of the archive.
func wantWholeRestore(t *testing.T, c archivedCluster) {
	copied, data := testdir.New(t), testdir.New(t)
	_, err := backup.ToDirectory(c.ctx, c.archive.Dial(t, c.connect), copied, backup.Options{})
	must(t, err)
	c.eventually("all nodes are voters", time.Minute, c.isWhole)
	for i, files := range c.afterPowerLoss() {
		c.nodes[i].kill()
		dir := testdir.New(t)
		files.Write(t, dir)
		wantVerified(t, dir)
	}
	_, err = backup.Verify(c.ctx, copied, nil)
	must(t, err)
	_, err = backup.FromDirectory(c.ctx, copied, data, nil, backup.ReplaceOriginal)
	must(t, err)
	wantVerified(t, data)

	e, err := broker.Open(broker.Options{Dir: data, IO: mmaplog.IOStaged, RingBytes: 1 << 20, Clock: brokertest.NewClock(), Internal: enginehook.Options{Seed: 1}})
	must(t, err)
	server := brokertest.New(e)
	t.Cleanup(func() {
		server.Close()
		must(t, errors.Join(e.Check(), e.Err(), e.Close()))
	})
	c.archive.WantWhole(t, c.archive.Dial(t, server.Dial))
}

func TestEveryArchiveOpensWhole(t *testing.T) {
	t.Parallel()
	archives.Each(t, archives.Clusters, func(t *testing.T, a archives.Archive, dirs []archives.Directory) {
		for _, d := range dirs {
			if format := d.Format(t); format != a.Format {
				t.Fatalf("a node has format %d, want %d", format, a.Format)
			}
			if a.HasFeaturesOf16() {
				d.WantAllOfFormat16(t)
			}
		}
		t.Run("normally", func(t *testing.T) {
			withArchive(t, a, dirs, nil, func(t *testing.T, c archivedCluster) {
				wantWholeCluster(t, c)
				a.WantJobsToContinue(t, c.connect)
			})
		})
		t.Run("on nearly full disks", func(t *testing.T) {
			var releases []func()
			fill := func(c *cluster) {
				// Without a stated age, the cluster would delete the finished messages.
				c.options.Watermark, c.options.Retention.Age = broker.AutoWatermark, retention.DefaultAge
				for _, x := range c.nodes {
					releases = append(releases, archives.Fill(x.disk))
				}
			}
			withArchive(t, a, dirs, fill, func(t *testing.T, c archivedCluster) {
				c.eventually("all nodes have the newest format", time.Minute, func() bool { return c.leader() != nil && c.hasNewestFormat() })
				for _, release := range releases { // a full disk refuses pops
					release()
				}
				wantWholeCluster(t, c)
			})
		})
		t.Run("through a backup", func(t *testing.T) { withArchive(t, a, dirs, nil, wantWholeRestore) })
		t.Run("after a crash", func(t *testing.T) {
			left := powerLossesOfAStart(t, a, dirs)
			first := slices.IndexFunc(left, func(dirs []archives.Directory) bool {
				return slices.ContainsFunc(dirs, func(d archives.Directory) bool { return d.Format(t) > a.Format })
			})
			if a.Format == codec.NewestFormat { // it needs no FORMAT record
				first = len(left) / 2
			}
			if first < 1 {
				t.Fatalf("none of %d crashes lies before the FORMAT record", len(left))
			}
			for name, dirs := range map[string][]archives.Directory{
				"before FORMAT": left[first-1], "after the first node's FORMAT": left[first], "after every node's FORMAT": left[len(left)-1],
			} {
				t.Run(name, func(t *testing.T) { withArchive(t, a, dirs, nil, wantWholeCluster) })
			}
		})
	})
}

// Each further node was admitted, became a voter, and was removed.
func TestArchivesOfJobsHaveChangesOfMembers(t *testing.T) {
	t.Parallel()
	const changesPerNode = 3
	for archive, furtherNodes := range map[string]int{"testdata/version8-jobs.zip": 2, "testdata/version13-jobs.zip": 1} {
		c := &cluster{t: t}
		for range 3 {
			c.add()
		}
		unpackCluster(c, archive)
		for _, x := range c.nodes {
			log, err := mmaplog.OpenReader(x.disk, x.dir)
			must(t, err)
			changes := 0
			_, err = log.Scan(0, func(r mmaplog.Record) error {
				if r.Header.Type == codec.TypeMembers {
					changes++
				}
				return nil
			})
			must(t, errors.Join(err, log.Close()))
			if changes != furtherNodes*changesPerNode {
				t.Errorf("node %s of %s has %d changes of members", x.name, archive, changes)
			}
		}
	}
}
