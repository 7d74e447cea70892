package broker

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// tagged returns the declaration of a worker with tags.
func (f *deployment) tagged(tags ...string) *protocol.DeclareRequest {
	d := f.stating(protocol.GroupRules{})
	d.Tags = tags
	return d
}

func (f *deployment) popTags(session uint64, tags ...string) protocol.PopAnswer {
	f.t.Helper()
	r := popRequest(session, "jobs", 10)
	r.FilterTags = tags
	return f.userConn(f.userOf[session]).pop(r)
}

func TestAWorkerAddsItsTagsBesideAScript(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	f.popTags(f.start(f.tagged("paid")), "paid")
	script := f.start(nil)
	worker := f.start(f.tagged("paid", "refund"))
	f.c.send("jobs", codec.Message{Tag: "refund"})
	if got := f.popTags(worker, "paid", "refund"); len(got.Rows) != 1 {
		t.Errorf("the worker gets %d jobs with its new tag", len(got.Rows))
	}
	f.stop(script)
}

func TestAUserWhoMayConsumeAGroupAndItsTopicsDeclaresItsRulesAndTags(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	preset := protocol.Profiles[1].Rules
	preset.MaxPerKey = 5
	f.c.ok(protocol.OpPutRules, 0, protocol.NewPutRules(true, "g", protocol.GroupRules{MaxRate: 100}, protocol.GroupRules{MaxRate: 100}.Merge(preset)), nil)
	f.addUsers()

	d := f.worker(protocol.GroupRules{MaxPerKey: 9, MaxRate: 200, MaxInFlight: 7})
	d.MinFailures, d.Tags = 41, []string{"paid"}
	old := f.startAs("worker", d)
	if got := f.enforcedRules(); got.MaxFailures != 41 || got.MaxInFlight != 7 || got.MaxPerKey != 5 || got.MaxRate != 100 {
		t.Errorf("the group has %s", got.Flags())
	}
	f.popTags(old, "paid")
	next := f.startAs("worker", f.tagged("paid", "refund"))
	f.c.send("jobs", codec.Message{Tag: "refund"})
	if got := f.popTags(next, "paid", "refund"); len(got.Rows) != 1 {
		t.Errorf("the worker gets %d jobs with its new tag", len(got.Rows))
	}

	a := f.userConn("worker").call(protocol.OpDeclare, 0, f.worker(protocol.GroupRules{MaxRate: 10}))
	if a.Status != protocol.NotAllowed || !strings.Contains(string(a.body), "leasemq group update g --max-rate 10") {
		t.Errorf("a stricter rate than the operator's gets %s: %q", a.Status, a.body)
	}
}

func (f *deployment) wantRefusalWithoutTags(when string) {
	f.t.Helper()
	a := f.c.call(protocol.OpDeclare, 0, f.tagged())
	for _, command := range []string{"leasemq group filter g --topic jobs --keep", "leasemq group filter g --topic jobs --all"} {
		if a.Status != protocol.FilterConflict || !strings.Contains(string(a.body), command) {
			f.t.Fatalf("%s, a worker without tags gets %s: %q", when, a.Status, a.body)
		}
	}
}

func TestAWorkerWithoutTagsIsRefusedUntilAnOperatorKeepsOrDropsTheFilter(t *testing.T) {
	t.Parallel()
	for _, byWorker := range []bool{true, false} {
		f := newDeployment(t, nil)
		f.c.createGroup("g", protocol.GroupRules{})
		var first *protocol.DeclareRequest
		if byWorker {
			first = f.tagged("paid")
		}
		session := f.start(first)
		f.popTags(session, "paid")
		f.stop(session)
		f.again(func(when string) {
			f.c = f.dialWithFeatures()
			f.wantRefusalWithoutTags(when)
		})

		f.c.ok(protocol.OpKeepFilter, 0, &protocol.KeepFilterRequest{Group: "g", Topic: "jobs"}, nil)
		session = f.start(f.tagged())
		f.c.send("jobs", codec.Message{Tag: "refund"}, codec.Message{Tag: "paid"})
		if got := f.popTags(session); len(got.Rows) != 1 {
			t.Errorf("with the filter, the worker gets %d jobs", len(got.Rows))
		}
		f.handBack(protocol.HandBackRequest{Subject: protocol.SubjectFilter, Group: "g", Topic: "jobs"})
		f.wantRefusalWithoutTags("after the filter was handed back")

		f.c.setFilter(false)
		session = f.start(f.tagged())
		f.c.send("jobs", codec.Message{Tag: "refund"}, codec.Message{Tag: "paid"})
		if got := f.popTags(session); len(got.Rows) != 2 {
			t.Errorf("without the filter, the worker gets %d jobs", len(got.Rows))
		}
	}
}

// forgetSourceOfFilter leaves the filter as format 15 stores one that no operator is known to have set.
func (f *deployment) forgetSourceOfFilter() {
	var err error
	f.e.node.Hold(func(tx *journal.Tx) {
		g, _ := tx.State.Sessions.GroupNamed("g")
		sub := tx.State.Leases.At(tx.State.Leases.Subs.OfGroup(g.ID)[0])
		_, err = tx.Write(journal.Need{Bytes: 4096}, func(tx *journal.Tx) { tx.Append(&codec.Sources{Group: g.ID, Topic: sub.Topic}) })
	})
	if err != nil {
		f.t.Fatal(err)
	}
}

func TestAFilterOfUnknownSourceIsTheOperatorsUntilWorkersDeclareAllOfItsTags(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	f.c.createGroup("g", protocol.GroupRules{})
	f.c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: "g", Topic: "jobs", Tags: []string{"paid", "refund"}}, nil)
	f.forgetSourceOfFilter()
	f.start(f.tagged("paid"))
	f.start(f.tagged())
	f.start(f.tagged("refund"))
	f.wantRefusalWithoutTags("after both tags were declared")
}

func TestAFirstPopSetsNoFilterBesideAWorkerWithoutTags(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	untagged := f.start(f.tagged())
	f.c.send("jobs", codec.Message{Tag: "refund"})
	r := popRequest(f.start(f.tagged("paid")), "jobs", 1)
	r.FilterTags = []string{"paid"}
	if a := f.c.call(protocol.OpPop, 0, r); a.Status != protocol.FilterConflict {
		t.Errorf("the pop with a tag gets %s", a.Status)
	}
	if got := f.popTags(untagged); len(got.Rows) != 1 {
		t.Errorf("the worker without tags gets %d jobs", len(got.Rows))
	}
}
