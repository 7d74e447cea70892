package replica

import (
	"encoding/binary"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq"
	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
)

func (s *story) member(x *node) Member {
	members := s.awaitLeader().replica.Status().Members
	return members[slices.IndexFunc(members, func(m Member) bool { return m.Name == x.name })]
}

func TestVersionsAreReported(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		for _, x := range s.nodes {
			s.eventually("the leader knows the version of "+x.name, 3*time.Second, func() bool {
				return s.member(x).Version == leasemq.Version()
			})
		}
	})
	for want, r := range map[string]report{"": {}, "0.3": {WallMs: 1}, "7.1.0": {WallMs: 1, Format: 12, Version: "7.1.0"}} {
		if got := r.version(); got != want {
			t.Errorf("the report %+v has the version %q, want %q", r, got, want)
		}
	}
}

func TestOtherSettingsAreReported(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		x, y := s.others(s.first)[0], s.others(s.first)[1]
		x.kill()
		x.adjust = func(o *broker.Options) {
			o.Retention.Age, o.Retention.HardBytes, o.Limits.Topics = time.Second, 1<<20, 50
			o.Limits.Groups = 10_000 // the default
		}
		x.start()
		time.Sleep(3 * time.Second)
		want := []string{"--limit topics", "--retention", "--retention-hard-size"}
		if got := s.member(x).OtherSettings; !slices.Equal(got, want) || len(s.member(y).OtherSettings) > 0 {
			t.Errorf("the settings %q differ, want %q", got, want)
		}
		if n := strings.Count(s.logged(), "setting=--retention value=1s on_leader=72h0m0s"); n != 1 {
			t.Errorf("the leader has logged the difference %d times", n)
		}
		x.replica.Adjust(broker.Adjustable{SnapshotBytes: s.options.SnapshotBytes})
		s.eventually("no setting differs", 3*time.Second, func() bool { return len(s.member(x).OtherSettings) == 0 })
	})
}

func TestEachNodeNamesTheVotersThatHaveLostTheirData(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("confirmed")
		a, b, c := s.nodes[0], s.nodes[1], s.nodes[2]
		s.wantEqualNodes()
		b.wipe()
		c.kill()
		b.start()
		time.Sleep(15 * time.Second)
		for _, x := range []*node{a, b} {
			if advice := x.replica.Advice(); !strings.Contains(advice, "cannot vote: b. Start these voters: c.") {
				t.Errorf("node %s advises %q", x.name, advice)
			}
		}
		c.wipe()
		c.start()
		time.Sleep(15 * time.Second)
		for _, x := range s.nodes {
			if advice := x.replica.Advice(); !strings.Contains(advice, "lost their data: b, c.") || !strings.Contains(advice, "cluster force") {
				t.Errorf("node %s advises %q", x.name, advice)
			}
		}
		for _, x := range s.nodes {
			x.kill()
		}
		wantError(t, Force(c.disk, c.dir), "has no data")
		must(t, Force(a.disk, a.dir))
		a.id = 0
		b.wipe()
		c.wipe()
		s.heal()
		s.wantStored("confirmed")
	})
}

func TestNodeInDoubtThatWaitsForAnEmptiedOneNamesBoth(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		a, b, c := s.nodes[0], s.nodes[1], s.nodes[2]
		time.Sleep(3 * time.Second)
		for _, x := range s.nodes {
			x.kill()
		}
		b.flipNearEnd(0, 0)
		c.wipe()
		s.heal()
		time.Sleep(15 * time.Second)
		for _, x := range s.nodes {
			if advice := x.replica.Advice(); !strings.Contains(advice, "their data: b, c.") || !strings.Contains(advice, "cluster force") {
				t.Errorf("node %s advises %q", x.name, advice)
			}
		}
		a.kill()
		must(t, Force(a.disk, a.dir))
		a.id = 0
		b.wipe()
		c.wipe()
	})
}

func TestReplacementOfOneNodeRaisesNoAlarm(t *testing.T) {
	t.Parallel()
	small := func(c *cluster) { c.options.Retention.HardBytes, c.options.Verify = 256<<10, false }
	tell(t, small, func(t *testing.T, s *story) {
		_, err := s.producer.Send(s.ctx, &client.Message{Topic: topic, Delay: time.Hour})
		must(t, err)
		s.overfill()
		x := s.others(s.first)[0]
		x.wipe()
		x.start()
		s.wantEqualNodes()
		for _, alarm := range []string{"level=ERROR", "missing or damaged"} {
			if strings.Contains(s.logged(), alarm) {
				t.Errorf("a node has logged %q", alarm)
			}
		}
	})
}

func TestEmptyNodesDoNotKeepADeadClusterAlive(t *testing.T) {
	a, _, _ := found(t, newDisk())
	b := open(t, optionsOn(newDisk(), "b"))
	must(t, b.Meet(a.Identity()))
	c := open(t, optionsOn(newDisk(), "c"))
	must(t, c.Meet(b.Identity()))
	if c.Identity().Cluster != "" {
		t.Error("a node has joined a cluster of which it knows only an empty node")
	}
	survivor := open(t, optionsOn(newDisk(), "a")).Identity()
	survivor.HasData = true
	wantError(t, b.Meet(survivor), `node "a" is to found a new one, keep its directory`)
}

// pretendOld makes the notes of some nodes look like those of a release that names no format.
// Such a node still raises the format if it leads and all others are new, so begin a test with two of them.
func (n *network) pretendOld(old ...*node) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rewrite = func(from *node, frame []byte) []byte {
		var m note
		head, data, _ := splitFrame(frame)
		if frame[0] != noteFrame || !slices.Contains(old, from) || json.Unmarshal(head, &m) != nil {
			return frame
		}
		if m.Manifest != nil && m.Manifest.Leader != from.name {
			m.Manifest = nil
		}
		if m.Format = 0; m.Report != nil {
			m.Report.Format = 0
		}
		head, _ = json.Marshal(m)
		return slices.Concat(binary.LittleEndian.AppendUint32([]byte{noteFrame}, uint32(len(head))), head, data)
	}
}

func (x *node) format() uint32 {
	if n := x.replica.current.Load(); n != nil {
		return n.store.Format()
	}
	return 0
}

// snapshotVersions returns the format versions of a stopped node's snapshots.
func (x *node) snapshotVersions() (versions []uint32) {
	for path, b := range x.disk.Files() {
		if strings.HasSuffix(path, ".snap") {
			versions = append(versions, binary.LittleEndian.Uint32(b[8:]))
		}
	}
	return versions
}

func TestFormatRisesWhenAllMembersReadIt(t *testing.T) {
	t.Parallel()
	tell(t, func(c *cluster) { c.net.pretendOld(c.nodes[1], c.nodes[2]) }, func(t *testing.T, s *story) {
		a, b, c := s.nodes[0], s.nodes[1], s.nodes[2]
		s.wantEqualNodes()
		s.leadWith(a)
		s.fill(300)
		s.net.pretendOld(c)
		c.kill() // an absent member may run any release
		time.Sleep(10 * time.Second)
		if old := a.replica.current.Load().OldMembers(); a.format() != oldFormat || !slices.Equal(old, []string{"c"}) {
			t.Fatalf("the cluster has format %d, and waits for %q", a.format(), old)
		}
		b.kill()
		if versions := b.snapshotVersions(); len(versions) == 0 || slices.Max(versions) != 7 {
			t.Errorf("a node that can still be rolled back has snapshots of the versions %v", versions)
		}
		s.net.pretendOld()
		s.heal()
		s.wantEqualNodes()
		s.fill(300)
		s.losePower(s.nodes...)
		if versions := b.snapshotVersions(); len(versions) == 0 || slices.Max(versions) != codec.NewestFormat {
			t.Errorf("the snapshots have the versions %v", versions)
		}
		s.heal()
		s.wantEqualNodes()
		for _, x := range s.nodes {
			if x.format() != codec.NewestFormat {
				t.Errorf("node %s has format %d", x.name, x.format())
			}
		}

		c.wipe()
		s.net.pretendOld(c)
		c.start()
		time.Sleep(30 * time.Second)
		if s := c.replica.dir.load(); !s.awaitsAdmission() {
			t.Error("a node that cannot read the log was admitted")
		}
		if !strings.Contains(s.logged(), "too old for the cluster's format") {
			t.Error("the leader has not logged its refusal")
		}
		s.net.pretendOld()
	})
}

// A node that gets a new ID is no member for a moment. If the others raised the format then, it could not come back.
func TestFormatWaitsForAnOldNodeThatJoinsAgain(t *testing.T) {
	tell(t, func(c *cluster) { c.net.pretendOld(c.nodes[1], c.nodes[2]) }, func(t *testing.T, s *story) {
		a, c := s.nodes[0], s.nodes[2]
		s.wantEqualNodes()
		s.leadWith(a)
		s.first = a
		s.net.pretendOld(c)
		c.wipe()
		c.start()
		s.eventually("it is a member again", time.Minute, func() bool { state := c.replica.dir.load(); return state.Phase == "" && state.Term > 0 })
		s.wantEqualNodes()
		if a.format() != oldFormat {
			t.Errorf("the cluster has format %d", a.format())
		}
	})
}

func TestOldFollowerStartsOverOnlyWhileTheOthersAreAMajority(t *testing.T) {
	t.Parallel()
	old := func(c *cluster) {
		c.options.Retention.HardBytes, c.options.Verify = 256<<10, false
		c.net.pretendOld(c.nodes[1], c.nodes[2])
	}
	tell(t, old, func(t *testing.T, s *story) {
		a, b, c := s.nodes[0], s.nodes[1], s.nodes[2]
		s.wantEqualNodes()
		s.leadWith(a)
		s.first = a
		c.kill()
		s.overfill()
		b.kill()
		time.Sleep(time.Second)
		c.start()
		time.Sleep(30 * time.Second)
		c.checkID()
		id := c.id
		c.id = 0
		b.start()
		s.eventually("it has a new ID", time.Minute, func() bool { return c.replica.Identity().ID != id })
		s.wantEqualNodes()
		if strings.Contains(s.logged(), "catches up with a copy") {
			t.Error("an old follower was offered a snapshot")
		}
	})
}
