package replica

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

const previousFormat = codec.NewestFormat - 1

// pretendOld makes some nodes report that they read only previousFormat. Their behavior does not change.
func (n *network) pretendOld(old ...*node) { n.pretendFormat(previousFormat, old...) }

// pretendTooOld is like pretendOld, for nodes that cannot read the format with which a leader begins.
func (n *network) pretendTooOld(old ...*node) { n.pretendFormat(codec.BaseFormat-1, old...) }

func (n *network) pretendFormat(format uint32, old ...*node) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rewrite = func(from *node, frame []byte) []byte {
		var m note
		head, data, _ := splitFrame(frame)
		if frame[0] != noteFrame || !slices.Contains(old, from) || json.Unmarshal(head, &m) != nil || m.Report == nil {
			return frame
		}
		m.Report.Format = format
		head, _ = json.Marshal(m)
		return slices.Concat(binary.LittleEndian.AppendUint32([]byte{noteFrame}, uint32(len(head))), head, data)
	}
}

// inUpgrade prepares a cluster in which only the first node seems to read the newest format. Each node sees an old one,
// so none raises the format.
func inUpgrade(c *cluster) {
	c.baseFormat = previousFormat
	c.net.pretendOld(c.nodes[1:]...)
}

func (x *node) format() uint32 {
	if n := x.replica.current.Load(); n != nil {
		return n.store.Format()
	}
	return 0
}

func (c *cluster) wantFormat(want uint32) {
	c.t.Helper()
	c.wantEqualNodes()
	for _, x := range c.nodes {
		if x.format() != want {
			c.t.Errorf("node %s has format %d, want %d", x.name, x.format(), want)
		}
	}
}

func TestFormatRisesWhenAllMembersReadIt(t *testing.T) {
	t.Parallel()
	tell(t, inUpgrade, func(t *testing.T, s *story) {
		a, c := s.nodes[0], s.nodes[2]
		s.wantFormat(previousFormat)
		s.leadWith(a)
		s.net.pretendOld(c)
		c.kill() // an absent member may run any release
		time.Sleep(10 * time.Second)
		if a.format() != previousFormat {
			t.Fatalf("the cluster has format %d while a member is down", a.format())
		}
		s.net.pretendOld()
		s.heal()
		s.eventually("the format rises", time.Minute, func() bool { return a.format() == codec.NewestFormat })
		s.fill(300)
		s.losePower(s.nodes...)
		s.heal()
		s.wantFormat(codec.NewestFormat)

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
	tell(t, inUpgrade, func(t *testing.T, s *story) {
		a, c := s.nodes[0], s.nodes[2]
		s.wantEqualNodes()
		s.leadWith(a)
		s.net.pretendOld(c)
		c.wipe()
		c.start()
		s.eventually("it is a member again", time.Minute, func() bool {
			state := c.replica.dir.load()
			return state.Phase == "" && state.Term > 0
		})
		s.wantFormat(previousFormat)
	})
}

// Every node sees an old one here, so none can take the lead from another.
func TestNoNodeLeadsAnOldLogBesideANodeThatIsTooOld(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 3, func(c *cluster) {
			unpackCluster(c, version8)
			c.net.pretendTooOld(c.nodes[1:]...)
		})
		time.Sleep(30 * time.Second)
		for _, x := range c.nodes {
			if x.format() != firstFormat || c.terms.Load() > 0 {
				t.Errorf("node %s has format %d, after %d take-overs", x.name, x.format(), c.terms.Load())
			}
		}
		if !strings.Contains(c.logged(), "too old for its format: upgrade them") {
			t.Error("no node has named the old ones")
		}

		c.net.pretendTooOld(c.nodes[2])
		c.nodes[2].kill() // a member that is down is not waited for
		if x := c.awaitLeader(); x.format() != codec.BaseFormat {
			t.Errorf("the leader has format %d", x.format())
		}
		c.net.pretendOld()
		c.heal()
		c.wantFormat(codec.NewestFormat)
	})
}

func TestNodesThatCannotLeadAnOldLogPassTheLeadToAnOldNode(t *testing.T) {
	t.Parallel()
	for old := range 3 {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1, 3, func(c *cluster) {
				unpackCluster(c, version8)
				c.net.pretendTooOld(c.nodes[old])
			})
			if x := c.awaitLeader(); x != c.nodes[old] {
				t.Errorf("node %s leads beside the old node %s", x.name, c.nodes[old].name)
			}
		})
	}
}

func TestANewClusterServesItsFirstRequestInTheNewestFormat(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 3, nil)
		for c.leader() == nil {
			time.Sleep(100 * time.Microsecond)
		}
		if format := c.leader().format(); format != codec.NewestFormat {
			t.Errorf("the leader serves in format %d", format)
		}
	})
}

func TestJobsWithoutAGroupAreKeptDuringAnUpgrade(t *testing.T) {
	t.Parallel()
	prepare := func(c *cluster) {
		inUpgrade(c)
		c.options.Retention.Age, c.options.Internal.Verify = time.Second, false
	}
	tell(t, prepare, func(t *testing.T, s *story) {
		s.leadWith(s.nodes[0])
		job := &client.Message{Topic: "unread", Body: []byte("job")}
		_, err := s.Producer(client.ProducerOptions{Create: true}).Send(s.ctx, job)
		must(t, err)
		s.fill(600)
		s.eventually("the job is copied", time.Minute, func() bool {
			stats, _ := admin.Stats(s.ctx, s.Client)
			return slices.ContainsFunc(stats, func(x admin.Stat) bool { return x.Name == "messages_copied_forward" && x.Value > 0 })
		})
		s.wantFormat(previousFormat)

		s.net.pretendOld()
		s.leadWith(s.nodes[1])
		topics, err := s.ListTopics(s.ctx)
		must(t, err)
		if !slices.ContainsFunc(topics, func(x client.TopicInfo) bool { return x.Name == job.Topic && x.Messages == 1 }) {
			t.Errorf("the next leader has the topics %+v", topics)
		}
		s.eventually("the format rises", time.Minute, func() bool { return s.nodes[1].format() == codec.NewestFormat })
		s.wantFormat(codec.NewestFormat)
	})
}

func TestAWorkersDeclarationsApplyDuringAndAfterAnUpgrade(t *testing.T) {
	t.Parallel()
	tell(t, inUpgrade, func(t *testing.T, s *story) {
		s.leadWith(s.nodes[0])
		deploy := func(options ...task.Option) (stop func()) {
			var mux task.Mux
			task.Handle(&mux, task.New[task.None]("report", options...), func(context.Context, task.None) error { return nil })
			ctx, cancel := context.WithCancel(s.ctx)
			ended := make(chan error)
			go func() { ended <- mux.Work(ctx, s.Client, func(o *client.ConsumerOptions) { o.Fair = true }) }()
			return func() {
				cancel()
				must(t, <-ended)
			}
		}
		has := func(n int) bool {
			schedules, err1 := s.Schedules(s.ctx, "tasks")
			unique, err2 := plumbing.UniqueRules(s.ctx, s.Client, "tasks")
			g, err3 := s.ShowGroup(s.ctx, "tasks")
			return errors.Join(err1, err2, err3) == nil && len(schedules) == n && len(unique.Rules) == n && g.Rules.Fair && g.Rules.MaxFailures == 31
		}
		stopOld := deploy(task.Every(time.Hour), task.UniqueFor(time.Hour), task.Retries(30))
		s.eventually("the declarations are stored", 10*time.Second, func() bool { return has(1) })
		defer deploy()()
		s.wantFormat(previousFormat)

		s.net.pretendOld()
		s.leadWith(s.nodes[1])
		s.eventually("the format rises", time.Minute, func() bool { return s.nodes[1].format() == codec.NewestFormat })
		time.Sleep(time.Minute)
		if !has(1) {
			t.Error("a running worker has lost what it declares")
		}
		stopOld()
		s.eventually("the schedule and the unique rule are removed", time.Minute, func() bool { return has(0) })
	})
}

func TestAListOfShardsReachesAllNodes(t *testing.T) {
	t.Parallel()
	tell(t, func(c *cluster) { c.options.Shard = "a" }, func(t *testing.T, s *story) {
		s.leadWith(s.nodes[0])
		send := func() error {
			_, err := s.Producer(client.ProducerOptions{Create: true}).Send(s.ctx, &client.Message{Topic: "jobs", Key: "k"})
			return err
		}
		must(t, plumbing.SetShards(s.ctx, s.Client, &protocol.SetShardsRequest{Name: "a", Names: []string{"a"}}))
		must(t, send())
		must(t, plumbing.SetShards(s.ctx, s.Client, &protocol.SetShardsRequest{Name: "a", Names: []string{"b"}}))
		s.wantEqualNodes() // the node may just have given up the lead
		s.leadWith(s.nodes[1])
		if err := send(); !errors.Is(err, client.ErrWrongShard) {
			t.Errorf("the next leader answers a key of another shard with %v", err)
		}
	})
}
