package replica

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq"
	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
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
	small := func(c *cluster) { c.options.Retention.HardBytes, c.options.Internal.Verify = 256<<10, false }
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
