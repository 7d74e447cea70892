package replica

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/storage/indexsum"
)

// indexFiles returns the paths of a node's queue index, which lies on the real disk.
func (x *node) indexFiles() []string {
	paths, err := filepath.Glob(filepath.Join(x.dir, "queues/*/*/*.cq"))
	must(x.c.t, err)
	return paths
}

// flipInIndex flips one bit of an index file.
func (x *node) flipInIndex(path string, at int64, bit int) {
	x.c.note("flip a bit of byte %d of %s on %s", at, path[len(x.dir):], x.name)
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	must(x.c.t, err)
	defer f.Close()
	var b [1]byte
	_, err = f.ReadAt(b[:], at)
	must(x.c.t, err)
	_, err = f.WriteAt([]byte{b[0] ^ 1<<bit}, at)
	must(x.c.t, err)
}

// damageIndex stops a node, and flips a random bit in one of the newest entries of each of its index files.
func (x *node) damageIndex() {
	x.kill()
	for _, path := range x.indexFiles() {
		content, err := os.ReadFile(path)
		must(x.c.t, err)
		end := min(len(content), consumequeue.FileBytes)
		for end > 0 && content[end-1] == 0 {
			end--
		}
		if end > 0 {
			x.flipInIndex(path, int64(end-1-x.c.rnd.intN(min(end, 20*consumequeue.EntryBytes))), x.c.rnd.intN(8))
		}
	}
}

// A node that is still opening serves no records, so no node may wait for another while it rebuilds an index.
func TestNodesThatAllRebuildTheirIndexesRepairEachOther(t *testing.T) {
	t.Parallel()
	for _, index := range []string{"queues", "delay"} {
		t.Run(index, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				var want []string
				for _, x := range s.nodes {
					ready, delayed := "ready job "+x.name, "delayed job "+x.name
					s.send(ready)
					_, err := s.producer.Send(s.ctx, &client.Message{Topic: topic, Body: []byte(delayed), Delay: time.Minute})
					must(t, err)
					want = append(want, ready, delayed)
				}
				s.fill(300)
				time.Sleep(2 * time.Second) // for the followers' snapshots
				for _, x := range s.nodes {
					x.shutDown()
					x.flip("ready job " + x.name)
					x.flip("delayed job " + x.name)
					if index == "queues" {
						must(t, os.Truncate(x.indexFiles()[0], consumequeue.FileBytes))
					} else {
						must(t, x.disk.Remove(filepath.Join(x.dir, "delay", "manifest")))
					}
				}
				for _, x := range s.nodes {
					x.start()
				}
				s.eventually("all nodes have opened", time.Minute, s.isWhole)
				time.Sleep(time.Minute)
				session := s.register(s.dial(s.connect))
				var got []string
				for range want {
					batch, err := session.Pop(s.ctx, client.PopOptions{Topic: topic, Max: 1, Await: 10 * time.Second})
					must(t, err)
					if len(batch.Deliveries) > 0 {
						got = append(got, bodies(batch.Deliveries))
						s.ack(session, batch.Deliveries)
					}
				}
				if slices.Sort(got); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
					t.Errorf("the group got %q, want %q", got, want)
				}
			})
		})
	}
}

func TestFollowerCompletesItsIndexOfDelayedMessages(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		for _, body := range []string{"before", "precious", "after"} {
			_, err := s.producer.Send(s.ctx, &client.Message{Topic: topic, Body: []byte(body), Delay: time.Hour})
			must(t, err)
		}
		s.fill(300)
		time.Sleep(2 * time.Second) // for the followers' snapshots
		for _, x := range s.nodes {
			x.shutDown()
		}
		x := s.nodes[0]
		x.flip("precious")
		must(t, x.disk.Remove(filepath.Join(x.dir, "delay", "manifest")))
		x.start()
		s.eventually("the node has opened alone", time.Minute, func() bool { e, _ := x.serving(); return e != nil })
		time.Sleep(time.Minute)
		if n := x.metric("delay_index_memory"); n != 2 {
			t.Errorf("the index has %v entries for two readable messages", n)
		}
		x.freeze()
		for _, y := range s.others(x) {
			y.start()
		}
		s.awaitLeader()
		x.wake()
		s.eventually("the follower has added all three messages", time.Minute, func() bool { return x.metric("delay_index_memory") == 2+3 })
	})
}

func TestFlippedTagHashOnTheNextLeaderSkipsNoJob(t *testing.T) {
	t.Parallel()
	t.Run("with checksums", func(t *testing.T) { flipTagHashOnTheNextLeader(t, indexsum.FileBytes, 1) })
	t.Run("in a file of release 0.4", func(t *testing.T) { flipTagHashOnTheNextLeader(t, consumequeue.FileBytes, 0) })
}

// flipTagHashOnTheNextLeader damages an index file of the given size. repairs is the number of entries that must be
// repaired after the start.
func flipTagHashOnTheNextLeader(t *testing.T, fileBytes int64, repairs uint64) {
	tell(t, nil, func(t *testing.T, s *story) {
		const count = 1000
		for range count / 100 {
			batch := make([]*client.Message, 100)
			for i := range batch {
				batch[i] = &client.Message{Tag: "a"}
			}
			_, err := s.producer.SendBatch(s.ctx, topic, batch)
			must(t, err)
		}
		s.fill(200)
		time.Sleep(2 * time.Second) // for the follower's snapshot
		next := s.others(s.first)[0]
		next.shutDown()
		must(t, os.Truncate(next.indexFiles()[0], fileBytes))
		next.flipInIndex(next.indexFiles()[0], 500*consumequeue.EntryBytes+16, 0)
		next.start()
		s.eventually("the node has caught up", time.Minute, s.isWhole)
		must(t, s.first.replica.Transfer(s.ctx, next.name))
		session, got := s.register(s.Client), 0
		for range 20 {
			batch, err := session.Pop(s.ctx, client.PopOptions{Topic: topic, Max: 100, FilterTags: []string{"a"}, Await: time.Second})
			must(t, err)
			if got += len(batch.Deliveries); len(batch.Deliveries) > 0 {
				s.ack(session, batch.Deliveries)
			}
		}
		if got != count || next.metric("index_entries_mended") != repairs {
			t.Errorf("%d of %d jobs came, and %d entries were repaired", got, count, next.metric("index_entries_mended"))
		}
	})
}
