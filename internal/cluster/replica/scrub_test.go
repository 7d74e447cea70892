package replica

import (
	"bytes"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/storage/indexsum"
	"github.com/leasemq/leasemq/mmaplog"
)

// rareSnapshots keeps regular snapshots from replacing a damaged one.
func rareSnapshots(c *cluster) { c.options.SnapshotBytes, c.options.Internal.Verify = 1<<30, false }

// takeSnapshot has a node take a snapshot, and returns its path.
func (x *node) takeSnapshot() string {
	e, _ := x.serving()
	r, err := e.Snapshot()
	must(x.c.t, err)
	return x.replica.snapshots().Path(r.Position)
}

func (x *node) takeDamagedSnapshot() {
	x.disk.Poke(x.takeSnapshot(), func(b []byte) { b[len(b)/2] ^= 1 })
}

func TestCopyAvoidsADamagedSnapshotAndItsSourceReplacesIt(t *testing.T) {
	t.Parallel()
	tell(t, rareSnapshots, func(t *testing.T, s *story) {
		s.send("kept")
		s.fill(300)
		s.first.takeDamagedSnapshot()
		replaced := s.others(s.first)[0]
		replaced.wipe()
		replaced.start()
		s.eventually("the new node is a voter", 30*time.Second, s.isWhole)
		s.eventually("the leader has replaced its snapshot", 10*time.Second, func() bool {
			return s.first.metric("scrub_damage") == 1 && s.first.metric("snapshot_position") > 0
		})
		for _, want := range []string{"the snapshot that node " + s.first.name + " has sent", "from=" + s.others(s.first)[1].name} {
			if !strings.Contains(s.logged(), want) {
				t.Errorf("no node has logged %q", want)
			}
		}
		s.wantStored("kept")
	})
}

// runAlone runs a single broker on a node's disk while do runs.
func (s *story) runAlone(x *node, do func()) {
	o := s.options
	o.Dir, o.Internal.FS = x.dir, sickDisk{x.disk, x}
	e, err := broker.Open(o)
	must(s.t, err)
	x.locked(func() { x.engine, x.server = e, brokertest.New(e) })
	s.Client = s.dial(x.connect)
	s.producer = s.Producer(client.ProducerOptions{Compression: client.CompressNone, Create: true})
	defer func() {
		s.Close()
		x.server.Close()
		x.locked(func() { x.engine, x.server = nil, nil })
		must(s.t, e.Close())
	}()
	do()
}

func TestBrokerWithADamagedOldMessageBecomesACluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &story{ctx: t.Context()}
		newCluster(t, 1, 3, func(c *cluster) {
			s.cluster = c
			s.runAlone(c.nodes[0], func() {
				must(t, s.CreateTopicWith(s.ctx, topic, client.TopicOptions{Queues: 1}))
				must(t, s.CreateGroupWith(s.ctx, "g", client.GroupOptions{}))
				s.send("long ago")
				session := s.register(s.Client)
				s.ack(session, s.pop(session))
				s.send("open")
				s.fill(300)
			})
			c.nodes[0].flip("long ago")
		})
		s.wantVoters("abc")
		s.nodes[0].kill()
		if got := bodies(s.pop(s.register(s.dial(s.connect)))); got != "open" {
			t.Errorf("the group got %q", got)
		}
	})
}

// awaitScrub lets the first background check of a node that has just started finish.
func (x *node) awaitScrub() {
	time.Sleep(10 * time.Minute)
	x.c.eventually("the background check has finished", time.Minute, func() bool { return x.metric("scrub_passes") == 1 })
}

func TestFollowersRepairWhatNothingReads(t *testing.T) {
	t.Parallel()
	tell(t, rareSnapshots, func(t *testing.T, s *story) {
		s.send("precious")
		s.fill(300)
		time.Sleep(3 * time.Second)
		x, y := s.others(s.first)[0], s.others(s.first)[1]
		x.flip("precious")
		x.takeDamagedSnapshot()
		y.takeSnapshot()
		y.shutDown()
		y.flipInIndex(y.indexFiles()[0], 16, 0)
		y.start()
		y.awaitScrub()
		for z, want := range map[*node][3]uint64{s.first: {0, 0, 0}, x: {2, 1, 0}, y: {1, 0, 1}} {
			got := [3]uint64{z.metric("scrub_damage"), z.metric("log_records_restored"), z.metric("index_entries_mended")}
			if got != want || z.metric("scrub_passes") != 1 {
				t.Errorf("node %s has %v damaged places, restored records and repaired index entries, want %v", z.name, got, want)
			}
		}
	})
}

func TestCheckRepairsAHeaderAndContinuesAfterLastingDamage(t *testing.T) {
	t.Parallel()
	tell(t, rareSnapshots, func(t *testing.T, s *story) {
		s.send("lost everywhere")
		s.send("precious")
		s.fill(300)
		time.Sleep(3 * time.Second)
		x := s.others(s.first)[0]
		path := mmaplog.SegmentPath(x.dir, 0)
		header := bytes.Clone(x.disk.Files()[path][:mmaplog.FirstPosition])
		for _, y := range s.nodes {
			y.flip("lost everywhere")
		}
		x.flip("precious")
		x.disk.Poke(path, func(b []byte) { b[8] ^= 1 })
		x.awaitScrub()
		if found, restored := x.metric("scrub_damage"), x.metric("log_records_restored"); found != 3 || restored != 1 {
			t.Errorf("the node has found %d damaged places and restored %d records, want 3 and 1", found, restored)
		}
		if !bytes.HasPrefix(x.disk.Files()[path], header) {
			t.Error("the header of the segment is still damaged")
		}
	})
}

func TestSingleBrokerReportsDamageAndAddsMissingChecksums(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &story{ctx: t.Context()}
		s.cluster = newCluster(t, 1, 0, nil)
		x := s.add()
		s.runAlone(x, func() {
			must(t, s.CreateTopicWith(s.ctx, topic, client.TopicOptions{Queues: 1}))
			s.send("first")
			s.send("second")
			s.fill(300)
			_, err := s.producer.Send(s.ctx, &client.Message{Topic: "filler", Body: []byte("damaged")})
			must(t, err)
			s.fill(100)
		})
		path := x.indexFiles()[0]
		want, err := os.ReadFile(path)
		must(t, err)
		must(t, os.Truncate(path, consumequeue.FileBytes)) // as release 0.4 leaves it
		x.flipInIndex(path, 16, 0)
		x.flip("damaged")
		s.runAlone(x, func() {
			if got, err := os.ReadFile(path); err != nil || len(got) != indexsum.FileBytes || !bytes.Equal(got, want) {
				t.Errorf("after the start, the index file differs from one that this release wrote (%v)", err)
			}
			if x.awaitScrub(); x.metric("scrub_damage") != 1 {
				t.Errorf("the broker has found %d damaged places, want only the record", x.metric("scrub_damage"))
			}
		})
	})
}
