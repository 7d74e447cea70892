package replica

import (
	"crypto/rand"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// version14 is like version13, but its cluster has agreed on format 14. It also holds what writeVersion14 and
// leaveExcusedJob leave.
const version14 = "testdata/version14.zip"

var uniqueRulesOfVersion14 = []protocol.UniqueRule{{Tag: "long", ForMs: 3_600_000}, {Tag: "short", ForMs: 1}}

func (s *story) call(op protocol.Opcode, request, answer protocol.Body) {
	s.t.Helper()
	must(s.t, clienthook.Of(s.Client).Call(s.ctx, op, nil, request, answer))
}

// leaseByHand leases a job of createJobs to a session that sends no heartbeats.
func (s *story) leaseByHand(name string) (session uint64, receipt []byte) {
	register := protocol.RegisterRequest{Group: name, ConsumerID: "by hand"}
	rand.Read(register.Nonce[:])
	var registered protocol.RegisterAnswer
	s.call(protocol.OpRegister, &register, &registered)
	var popped protocol.PopAnswer
	s.call(protocol.OpPop, &protocol.PopRequest{Session: registered.Session, Topic: name, Max: 1, AwaitMs: 1000}, &popped)
	return registered.Session, popped.Rows[0].Receipt
}

// writeVersion14 leaves the number of a site, a list of shards, a stated rule, the unique rules of tags, a topic that
// is read by broadcast, and an interrupted job.
func (s *story) writeVersion14(prefix string) {
	t, name := s.t, prefix+"tagged"
	s.call(protocol.OpMove, &protocol.MoveRequest{Cancel: true, Force: true}, nil)
	for _, names := range [][]string{{"only", "other"}, {"only"}} {
		must(t, plumbing.SetShards(s.ctx, s.Client, &protocol.SetShardsRequest{Force: true, Name: "only", Names: names}))
	}

	s.createJobs(name, client.TopicOptions{}, client.GroupOptions{}, &client.Message{})
	s.call(protocol.OpStateRules, &protocol.GroupRequest{Name: name, Rules: protocol.GroupRules{Ordered: true}}, nil)
	s.call(protocol.OpPutUniqueRules, &protocol.PutUniqueRulesRequest{Topic: name, Rules: uniqueRulesOfVersion14}, nil)
	_, err := s.producer.SendBatch(s.ctx, name, []*client.Message{
		{Tag: "long", UniqueKey: "long"}, {Tag: "short", UniqueKey: "short", Delay: time.Hour},
	})
	must(t, err)

	name = prefix + "broadcast"
	must(t, s.CreateTopicWith(s.ctx, name, client.TopicOptions{Queues: 1}))
	s.call(protocol.OpNoteBroadcast, &protocol.NameRequest{Name: name}, nil)

	s.interruptJob(prefix + "interrupted")
}

// interruptJob leaves a ready job with 19 attempts. Attempt 18 counts a session loss, and the checkpoint of
// attempt 19 clears it.
func (s *story) interruptJob(name string) {
	s.createJobs(name, client.TopicOptions{}, client.GroupOptions{MaxSessionLosses: 3}, &client.Message{Body: []byte("interrupted")})
	for attempt := 1; attempt <= 19; attempt++ {
		session, receipt := s.leaseByHand(name)
		if attempt == 19 {
			s.call(protocol.OpCheckpoint, &protocol.CheckpointRequest{Session: session, Receipt: receipt, Data: []byte("progress")}, nil)
		}
		s.call(protocol.OpHeartbeat, &protocol.HeartbeatRequest{Session: session, Leaving: true}, nil)
		if attempt < 19 {
			release := protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CausePostponed}
			s.call(protocol.OpChangeInvisible, &protocol.ChangeInvisibleRequest{Session: session, Entries: []protocol.ChangeEntry{release}}, nil)
		}
		s.call(protocol.OpUnregister, &protocol.UnregisterRequest{Session: session}, nil)
		_, err := s.RetryNow(s.ctx, name, client.RetryQuery{}, client.BulkOptions{})
		must(s.t, err)
	}
}

// leaveExcusedJob leases a job to a worker that will not find the next leader.
func (s *story) leaveExcusedJob() {
	rules := client.GroupOptions{Heartbeat: time.Second, SessionTimeout: 6 * time.Second}
	s.createJobs("excused", client.TopicOptions{}, rules, &client.Message{Body: []byte("excused")})
	s.leaseByHand("excused")
}

func (s *story) awaitExcusedJob() {
	s.eventually("the session of the excused job ends", 30*time.Second, func() bool {
		leases, err := plumbing.CountLeases(s.ctx, s.Client, "excused", "excused")
		return err == nil && leases == 0
	})
}

// wantKindsOfVersion14 fails if the disk of a stopped node lacks a record, a kind of change or a row that format 14 has
// added.
func (x *node) wantKindsOfVersion14() {
	x.wantRecordsAndRows(
		[]codec.Type{codec.TypeShards, codec.TypeSite, codec.TypeStatedRules, codec.TypeUniqueRule},
		[]codec.RowKind{codec.RowShards, codec.RowSite, codec.RowStatedRules, codec.RowUniqueRule, codec.RowKeyClass, codec.RowTakenKey},
	)
	t := x.c.t
	log, err := mmaplog.OpenReader(x.disk, x.dir)
	must(t, err)
	defer log.Close()
	kinds := []codec.ChangeKind{codec.ChangeLost, codec.ChangeProgressed, codec.ChangeExcused}
	_, err = log.Scan(0, func(r mmaplog.Record) (err error) {
		var change codec.Change
		if r.Header.Type == codec.TypeChange {
			err = change.Decode(r.Payload)
		}
		for _, entry := range change.Entries {
			kinds = slices.DeleteFunc(kinds, func(kind codec.ChangeKind) bool { return kind == entry.Kind })
		}
		return err
	})
	must(t, err)
	if len(kinds) > 0 {
		t.Errorf("node %s has no CHANGE of the kinds %d", x.name, kinds)
	}
}

func TestDirectoriesOfVersion14(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := openArchive(t, version14, (*node).wantKindsOfVersion14)
		if shards, err := plumbing.ShowShards(s.ctx, s.Client); err != nil || !slices.Equal(shards.Names, []string{"only"}) {
			t.Errorf("the cluster has the shards %+v, %v", shards, err)
		}
		for _, name := range []string{"old-tagged", "new-tagged"} {
			if unique, err := plumbing.UniqueRules(s.ctx, s.Client, name); err != nil || !slices.Equal(unique.Rules, uniqueRulesOfVersion14) {
				t.Errorf("the topic %s has the unique rules %v, %v", name, unique.Rules, err)
			}
			must(t, s.UpdateGroupWith(s.ctx, name, client.GroupOptions{Unordered: true}))
			s.call(protocol.OpStateRules, &protocol.GroupRequest{Name: name, Rules: protocol.GroupRules{Ordered: true}}, nil)
			if g, err := s.ShowGroup(s.ctx, name); err != nil || g.Rules.Ordered {
				t.Errorf("the group %s has forgotten that a worker has stated the rule ordered before: %v", name, err)
			}
		}
		s.wantEqualNodes()
	})
}
