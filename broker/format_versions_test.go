package broker

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// A data directory of format version 1 opens whole. It was written by the first release: order 0 to 9, a long message,
// one for the 25th of December 2026, and, behind the snapshot of a stop in order, two more before a kill. Of the
// group's first six messages 0, 2 and 4 were acked, 1 had failed, and 3 and 5 were leased, 3 for an hour.
func TestDirectoryOfVersion1(t *testing.T) {
	r := newRig(t, func(o *Options) {
		unpack(t, "version1.tar.gz", o.Dir)
		o.Clock.(*testClock).wall = time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)
	})
	c := r.dial()
	s := c.register("billing", "another").Session
	take := func() (bodies []string) {
		for {
			p := c.pop(popRequest(s, "orders", 100))
			if len(p.Rows) == 0 {
				slices.Sort(bodies)
				return bodies
			}
			for i := range p.Rows {
				body := c.bodyOf(&p, i)
				if strings.HasPrefix(body, "\x28\xb5\x2f\xfd") { // a frame of zstd
					body = "the long one"
				}
				bodies = append(bodies, body)
				if row := p.Rows[i]; strings.HasPrefix(body, "order 1") && (row.Failures != 1 || row.Attempt != 2) {
					t.Errorf("%s: %d failures, attempt %d", body, row.Failures, row.Attempt)
				}
			}
			for _, res := range c.ack(s, receipts(&p)...) {
				if res.Status != protocol.OK {
					t.Errorf("ack: %+v", res)
				}
			}
		}
	}
	expect := func(what string, want ...string) {
		t.Helper()
		if got := take(); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", what, got, want)
		}
	}
	r.beatFor(c, s, 5*time.Second) // the back-off of the one that had failed
	expect("at first", "late 0", "late 1", "order 1", "order 6", "order 7", "order 8", "order 9", "the long one")
	r.beatFor(c, s, 20*time.Second) // the session of the former holder ends, and with it its leases
	expect("when the former holder's session is over", "order 3", "order 5")
	r.clock.addWall(12 * time.Hour)
	r.beatFor(c, s, 5*time.Second)
	r.commit()
	expect("on the 25th", "delayed")
}

// A data directory of format version 2 opens whole. In it, of four orders, number 0 was acked, 1 had failed, 2
// was leased, and 3 had been given back unseen, before the snapshot and behind it, like a late one. The clock was put
// right by two hours after the sends. version2a is from before there were GROUP_RULES records.
func TestDirectoryOfVersion2(t *testing.T) {
	t.Parallel()
	for _, archive := range []string{"version2.tar.gz", "version2a.tar.gz"} {
		t.Run(archive, func(t *testing.T) { checkVersion2(t, archive) })
	}
	r := newRig(t, func(o *Options) { unpack(t, "version2.tar.gz", o.Dir) })
	if g := r.groupRules("limits"); g.Limits != (heartbeat.Limits{Failures: 25}) || g.PauseMs != protocol.PauseForever {
		t.Errorf("the rules of a group are %+v", g)
	}
}

func checkVersion2(t *testing.T, archive string) {
	r := newRig(t, func(o *Options) {
		unpack(t, archive, o.Dir)
		o.Clock.(*testClock).wall = christmas.Add(10 * time.Minute)
	})
	c := r.dial()
	if known := r.e.node.State.Clocks; known == nil || known.AheadMs != -(2*time.Hour).Milliseconds() {
		t.Errorf("of the clocks it knows %+v", known)
	}
	if res := c.send("orders", keyed("key", "order 0"))[0]; res.Offset != 0 {
		t.Errorf("the unique key is forgotten: %+v", res)
	}
	s := c.register("billing", "another").Session
	r.beatFor(c, s, 30*time.Second) // the session of the former holder ends, and with it its lease
	got := map[string]protocol.LeaseRow{}
	take := func() {
		r.commit()
		p := c.pop(popRequest(s, "orders", 100))
		for i := range p.Rows {
			got[c.bodyOf(&p, i)] = p.Rows[i]
			if h, _, _, err := codec.ReadRecord(p.Record(i)); err != nil || h.Born() < christmas.UnixMilli() || h.Born() > r.clock.wall.UnixMilli() {
				t.Errorf("%s was born at %v: %v", c.bodyOf(&p, i), time.UnixMilli(h.Born()).UTC(), err)
			}
		}
		if len(p.Rows) > 0 {
			c.ack(s, receipts(&p)...)
		}
	}
	take()
	if len(got) != 4 || got["order 1"].Failures != 1 || got["order 1"].Attempt != 2 || got["order 2"].SessionLosses != 1 ||
		got["order 3"].Attempt != 1 || got["late"].Attempt != 1 {
		t.Errorf("at first it gives %+v", got)
	}
	r.beatFor(c, s, 48*time.Minute)
	if take(); len(got) != 4 {
		t.Errorf("too early: %+v", got)
	}
	r.beatFor(c, s, 2*time.Minute)
	if take(); len(got) != 5 || got["in an hour"].Attempt != 1 {
		t.Errorf("after an hour it gives %+v", got)
	}
	r.clock.setWall(christmas.Add(12 * time.Hour))
	r.beatFor(c, s, 5*time.Second)
	if take(); len(got) != 6 || got["on the 25th"].Attempt != 1 {
		t.Errorf("on the 25th it gives %+v", got)
	}
}

// A data directory of format version 3 opens whole, with dead letters, attempts and checkpoints.
func TestDirectoryOfVersion3(t *testing.T) {
	r := newRig(t, func(o *Options) {
		unpack(t, "version3.tar.gz", o.Dir)
		o.Clock.(*testClock).wall = christmas.Add(10 * time.Minute)
	})
	c := r.dial()
	var got []string
	for _, d := range c.dead(protocol.ListDeadRequest{Group: "billing"}) {
		a := c.attempts("billing", "orders", protocol.SendResult{Offset: d.Offset})
		got = append(got, fmt.Sprintf("%d: %d %q, %d attempts", d.Offset, d.End, d.Error, len(a.Attempts)))
	}
	if want := []string{
		`3: 1 "card declined", 2 attempts`, `5: 2 "no such customer", 1 attempts`, `8: 5 "", 1 attempts`,
	}; fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("dead letters\n%q, want\n%q", got, want)
	}
	for offset, want := range map[uint64]string{1: "page 7", 4: "page 7", 6: ""} {
		if a := c.attempts("billing", "orders", protocol.SendResult{Offset: offset}); string(a.Checkpoint) != want {
			t.Errorf("offset %d has the checkpoint %q", offset, a.Checkpoint)
		}
	}
	p := c.pop(popRequest(c.register("billing", "another").Session, "orders", 10))
	if len(p.Rows) != 1 || c.bodyOf(&p, 0) != "order 0" || p.Rows[0].Attempt != 1 {
		t.Errorf("the one that was retried: %+v", p.Rows)
	}
	if l := c.leases(protocol.ListLeasesRequest{Group: "couriers", Max: 10}); len(l) != 1 || l[0].LeftMs < 3_600_000 {
		t.Errorf("the extended lease: %+v", l)
	}
	if p := c.pop(popRequest(c.register("auditors", "a").Session, "%DLQ%billing", 10)); len(p.Rows) != 4 {
		t.Errorf("%d copies of dead letters", len(p.Rows))
	}
}

// A data directory of format version 4 opens whole, with users and with sessions that are theirs.
func TestDirectoryOfVersion4(t *testing.T) {
	r := newRig(t, func(o *Options) {
		unpack(t, "version4.tar.gz", o.Dir)
		o.Clock.(*testClock).wall = christmas.Add(time.Second)
	})
	root, shop := r.as("root"), r.as("shop")
	var users protocol.ListUsersAnswer
	root.ok(protocol.OpListUsers, 0, nil, &users)
	var got []string
	for _, x := range users.Rows {
		got = append(got, x.Name+": "+x.Right.String())
	}
	if want := []string{"root: manage *", "shop: send,consume topic:orders*", "shop: consume group:billing"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	leases := root.leases(protocol.ListLeasesRequest{Group: "billing", Max: 10})
	if len(leases) != 2 {
		t.Fatalf("%+v", leases)
	}
	for _, l := range leases {
		beat := &protocol.HeartbeatRequest{Session: l.Session}
		if got, _ := root.refusal(protocol.OpHeartbeat, beat); got != protocol.NotAllowed {
			t.Errorf("somebody else: %s", got)
		}
		shop.ok(protocol.OpHeartbeat, 0, beat, nil)
	}
}

// A data directory of format version 5 opens whole, with what topics and groups do by its records.
func TestDirectoryOfVersion5(t *testing.T) {
	r := newRig(t, func(o *Options) {
		unpack(t, "version5.tar.gz", o.Dir)
		o.Clock.(*testClock).wall = christmas.Add(time.Second)
	})
	c := r.dial()
	var keys protocol.ListKeysAnswer
	c.ok(protocol.OpListKeys, 0, &protocol.NameRequest{Name: "calls"}, &keys)
	want := []protocol.KeyRow{
		{Waiting: 3, Own: true, PerSecond: protocol.UnlimitedPerKey, Key: "a"},
		{Running: 2, Waiting: 1, Own: true, MostAtOnce: 7, PerSecond: 5, Key: "b"},
	}
	if !slices.Equal(keys.Rows, want) {
		t.Errorf("keys of calls: %+v, want %+v", keys.Rows, want)
	}
	var rules protocol.ListTopicRulesAnswer
	c.ok(protocol.OpListTopicRules, 0, nil, &rules)
	if len(rules.Rules) != 1 || rules.Rules[0].Value != 3_600_000 {
		t.Errorf("rules of topics: %+v", rules.Rules)
	}
	c.wantBacklog("after a reset to the latest message", protocol.Backlog{Topic: "jobs", Group: "audit", Filtered: true})

	s := c.register("g", "b").Session
	if got, _ := c.take(s, 10); len(got) != 0 {
		t.Errorf("%q, whose keys are held", got)
	}
	dead := c.dead(protocol.ListDeadRequest{Group: "g"})
	if len(dead) != 1 {
		t.Fatalf("dead letters: %+v", dead)
	}
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{{Queue: dead[0].Queue, Offset: dead[0].Offset, Token: dead[0].Token}}}, nil)
	got, _ := c.take(s, 10)
	r.want(got, "b2")
}

// A data directory of format version 6 opens whole, with the owners of queues and the offsets that they have committed.
func TestDirectoryOfVersion6(t *testing.T) {
	r := newRig(t, func(o *Options) {
		unpack(t, "version6.tar.gz", o.Dir)
		o.Clock.(*testClock).wall = christmas.Add(time.Second)
	})
	c := r.dial()
	var group protocol.ShowGroupAnswer
	c.hello(protocol.Features)
	c.ok(protocol.OpShowGroup, 0, &protocol.NameRequest{Name: "g"}, &group)
	if x := group.Rules; !x.Assigned || x.MoveMs != 60_000 || x.StalledMs != 5000 || x.OnStalled != protocol.OnStalledRelease {
		t.Errorf("%+v", x)
	}
	var offsets protocol.QueryOffsetAnswer
	c.ok(protocol.OpQueryOffset, 0, &protocol.QueryOffsetRequest{Group: "g", Topic: "jobs"}, &offsets)
	if len(offsets.Members) != 2 || offsets.Members[0].ConsumerID != "a" || offsets.Members[1].ConsumerID != "b" {
		t.Fatalf("%+v", offsets)
	}
	a, b := offsets.Members[0].Session, offsets.Members[1].Session
	for q, want := range []struct{ committed, owner uint64 }{{1, a}, {2, a}, {0, b}} {
		if got := offsets.Queues[q]; got.Committed != want.committed || got.End != 3 || got.Session != want.owner {
			t.Errorf("queue %d: %+v, want %+v", q, got, want)
		}
	}
	queue := c.join(a).Own[1]
	_, got := c.pulled(c.call(protocol.OpPull, 0, pullOf(a, queue)))
	r.want(got, "c")
}

// The last release of format version 6 wrote this archive with putMixed. It has the records of expiries, lost sessions,
// delayed messages and retention that the other archives lack.
func TestMixedDirectoryOfVersion6(t *testing.T) { checkMixed(t, "version6-mixed.tar.gz", 6) }

func TestDirectoryOfVersion7(t *testing.T) {
	t.Parallel()
	const archive = "version7.tar.gz"
	dir := testdir.New(t)
	unpack(t, archive, dir)
	wantAllRecordsOf(t, dir, 7)
	checkMixed(t, archive, 7)
}

// wantAllRecordsOf fails if a data directory lacks a record type that a format version has added.
func wantAllRecordsOf(t *testing.T, dir string, version uint32) {
	log, err := mmaplog.OpenReader(nil, dir)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	found := map[codec.Type]bool{}
	if _, err := log.Scan(0, func(rec mmaplog.Record) error { found[rec.Header.Type] = true; return nil }); err != nil {
		t.Fatal(err)
	}
	found[codec.TypeResult] = found[codec.TypeResult] || found[codec.TypeTimedResult] // its successor
	found[codec.TypeStatedRules] = found[codec.TypeStatedRules] || found[codec.TypeSources]
	for kind := range codec.Type(256) {
		if kind.IsBlock() && version == codec.BlocksFormat && !found[kind] {
			t.Errorf("the directory has no record of type %d", kind)
		}
		if empty := codec.NewStateRecord(kind); empty != nil && !found[kind] && kind != codec.TypeFormat && // of clusters
			recordVersion(t, mmaplog.Record{Header: codec.Header{Type: kind}, Payload: empty.Append(nil)}) == version {
			t.Errorf("the directory has no record of type %d (%T)", kind, empty)
		}
	}
}

// wantRowsOfVersion9 fails if the newest snapshot of a data directory lacks a kind of row that format version 9 has
// added. Only clusters have the row FORMAT.
func wantRowsOfVersion9(t *testing.T, dir string) {
	wantRows(t, dir, codec.RowScheduleControl, codec.RowJobDeadline, codec.RowPastAttempts, codec.RowResults, codec.RowRetried)
}

func wantRows(t *testing.T, dir string, kinds ...codec.RowKind) {
	store := snapshot.NewStore(mmaplog.OS, filepath.Join(dir, "snapshots"))
	positions, err := store.List()
	if err != nil {
		t.Fatal(err)
	}
	found := map[codec.RowKind]bool{}
	if _, err := store.Read(slices.Max(positions), func(kind codec.RowKind, _ []byte) error { found[kind] = true; return nil }); err != nil {
		t.Fatal(err)
	}
	found[codec.RowStatedRules] = found[codec.RowStatedRules] || found[codec.RowSources] // its successor
	for _, kind := range kinds {
		if !found[kind] {
			t.Errorf("the snapshot has no row of kind %d", kind)
		}
	}
}

func TestMixedDirectoryOfVersion9(t *testing.T) {
	t.Parallel()
	const archive = "version9.tar.gz"
	dir := testdir.New(t)
	unpack(t, archive, dir)
	wantAllRecordsOf(t, dir, 9)
	wantRowsOfVersion9(t, dir)
	checkMixed(t, archive, 9)

	// The description does not cover these features. The "old-" objects come from the snapshot, the others from the log.
	r := newRig(t, func(o *Options) { mixedOptions(o); o.Dir = dir })
	c := r.dialWithFeatures()
	paused := map[string]bool{}
	for _, s := range c.schedules() {
		paused[s.Name] = s.IsPaused()
	}
	for _, prefix := range []string{"old-", "new-"} {
		if !paused[prefix+"paused"] {
			t.Errorf("the schedule %spaused is not paused", prefix)
		}
		name := prefix + "traced"
		d := c.dead(protocol.ListDeadRequest{Group: name})[0]
		if got := c.attempts(name, name, protocol.SendResult{Queue: d.Queue, Offset: d.Offset}).Traceback; got != "app.py, line 9" {
			t.Errorf("the dead letter of %s has the traceback %q", name, got)
		}
		if dead := c.dead(protocol.ListDeadRequest{Group: prefix + "late"}); len(dead) != 1 || dead[0].End != protocol.AttemptTooLate {
			t.Errorf("the group %slate has the dead letters %+v, want one that is too late", prefix, dead)
		}
		name = prefix + "revived"
		c.failOnce(c.register(name, "a").Session, name, "no route")
		r.e.leader().EndLateRetries()
		if dead := c.dead(protocol.ListDeadRequest{Group: name}); len(dead) > 0 {
			t.Errorf("the start deadline applies to the retried dead letter of %s: %+v", name, dead)
		}
	}
	var end protocol.WaitAnswer
	c.ok(protocol.OpWait, 0, &protocol.WaitRequest{Topic: "new-results", UniqueKey: []byte("stored")}, &end)
	if string(end.Result) != "the answer" {
		t.Errorf("the job has the result %q", end.Result)
	}
}

// wantChangedRecordsOfVersion10 fails if a directory lacks one of the older record types in its form of format 10.
func wantChangedRecordsOfVersion10(t *testing.T, dir string) {
	log, err := mmaplog.OpenReader(nil, dir)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	found := map[codec.Type]bool{}
	if _, err := log.Scan(0, func(rec mmaplog.Record) error {
		found[rec.Header.Type] = found[rec.Header.Type] || recordVersion(t, rec) == 10
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	for _, kind := range []codec.Type{codec.TypeUser, codec.TypeTooLate} {
		if !found[kind] {
			t.Errorf("the directory has no record of type %d that needs format 10", kind)
		}
	}
}

func TestMixedDirectoryOfVersion10(t *testing.T) {
	t.Parallel()
	const archive = "version10.tar.gz"
	dir := testdir.New(t)
	unpack(t, archive, dir)
	wantAllRecordsOf(t, dir, 10)
	wantChangedRecordsOfVersion10(t, dir)
	checkMixed(t, archive, 10)
	if newest := checkFormats(t, dir); newest != 10 {
		t.Errorf("the newest record has format version %d", newest)
	}
}

func TestMixedDirectoryOfVersion11(t *testing.T) {
	t.Parallel()
	const archive = "version11.tar.gz"
	dir := testdir.New(t)
	unpack(t, archive, dir)
	wantAllRecordsOf(t, dir, 11)
	checkMixed(t, archive, 11)
	if newest := checkFormats(t, dir); newest != 11 {
		t.Errorf("the newest record has format version %d", newest)
	}
	r := newRig(t, func(o *Options) { o.Dir, o.SegmentBytes = dir, 0 })
	for _, name := range []string{"old-steps", "new-steps"} {
		const want = "signal done yes,run done kept,wait done yes,sleep done ,send done ,gather open ,child done result,child closed why,child open "
		if got := r.as("root").describeSteps(name, 0); got != want {
			t.Errorf("the parent in %s has the steps %q", name, got)
		}
	}
	for _, group := range []string{"old-former", "new-former"} {
		r.as("root").sendBodies(group, "waits")
		r.commit()
		var a protocol.ShowDemandAnswer
		if r.as("root").ok(protocol.OpShowDemand, 0, &protocol.NameRequest{Name: group}, &a); a.Handlers != 1 {
			t.Errorf("the group %s has a demand of %d, want 1", group, a.Handlers)
		}
	}
}

func TestMixedDirectoryOfVersion12(t *testing.T) {
	t.Parallel()
	const archive = "version12.tar.gz"
	dir := testdir.New(t)
	unpack(t, archive, dir)
	wantAllRecordsOf(t, dir, 12)
	wantRows(t, dir, codec.RowFlaggedStep, codec.RowFinishedJob, codec.RowFinishedStep, codec.RowKeyHolder, codec.RowBackup)
	checkMixed(t, archive, 12)
	c := newRig(t, func(o *Options) { mixedOptions(o); o.Dir = dir }).as("root")
	const repaired = "run closed declined,wait done good,signal done good,rewind done ,sleep done ,run failed down,wait open "
	for _, x := range []struct {
		name   string
		offset uint64
		want   string
	}{{"old-recovery", 0, repaired}, {"new-recovery", 0, repaired}, {"kept-recovery", 1, "run done value"}, {"new-recovery", 1, "run done value"}} {
		if got := c.describeSteps(x.name, x.offset); got != x.want {
			t.Errorf("job %d in %s has the steps %q", x.offset, x.name, got)
		}
	}
}

func TestMixedDirectoryOfVersion13(t *testing.T) {
	t.Parallel()
	const archive = "version13.tar.gz"
	dir := testdir.New(t)
	unpack(t, archive, dir)
	if newest := checkFormats(t, dir); newest != 13 {
		t.Errorf("the newest record has format version %d", newest)
	}
	wantRows(t, dir, codec.RowKeyRecord)
	checkMixed(t, archive, 13)
	c := newRig(t, func(o *Options) { mixedOptions(o); o.Dir = dir }).as("root")
	c.wantToReplace("old-replaced", "k")
	c.wantToReplace("new-replaced", "k")
}

// wantAllOfVersion14 fails if a directory lacks a record type, a value or a row that format version 14 has added.
func wantAllOfVersion14(t *testing.T, dir string) {
	wantAllRecordsOf(t, dir, 14)
	wantRows(t, dir, codec.RowShards, codec.RowSite, codec.RowStatedRules, codec.RowUniqueRule, codec.RowKeyClass, codec.RowTakenKey)
	log, err := mmaplog.OpenReader(nil, dir)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	kinds := []codec.ChangeKind{codec.ChangeLost, codec.ChangeProgressed, codec.ChangeExcused}
	hasReadUpTo := false
	if _, err := log.Scan(0, func(rec mmaplog.Record) (err error) {
		var change codec.Change
		if rec.Header.Type == codec.TypeChange {
			err = change.Decode(rec.Payload)
		}
		for _, x := range change.Entries {
			kinds = slices.DeleteFunc(kinds, func(kind codec.ChangeKind) bool { return kind == x.Kind })
		}
		hasReadUpTo = hasReadUpTo || rec.Header.Type == codec.TypeTopicRules && recordVersion(t, rec) == 14
		return err
	}); err != nil {
		t.Fatal(err)
	}
	if len(kinds) > 0 {
		t.Errorf("the directory has no CHANGE of the kinds %d", kinds)
	}
	if !hasReadUpTo {
		t.Errorf("the directory has no record with the topic rule %d", ruleReadUpTo)
	}
}

func TestMixedDirectoryOfVersion14(t *testing.T) {
	t.Parallel()
	const archive = "version14.tar.gz"
	dir := testdir.New(t)
	unpack(t, archive, dir)
	wantAllOfVersion14(t, dir)
	checkMixed(t, archive, 14)

	r := newRig(t, func(o *Options) { mixedOptions(o); o.Dir = dir })
	c := r.as("root")
	var shards protocol.ShowShardsAnswer
	if c.ok(protocol.OpShowShards, 0, nil, &shards); shards.Name != "only" || !slices.Equal(shards.Names, []string{"only"}) {
		t.Errorf("the broker has the shards %+v", shards)
	}
	for _, prefix := range []string{"old-", "new-"} {
		var unique protocol.ListUniqueRulesAnswer
		c.ok(protocol.OpListUniqueRules, 0, &protocol.NameRequest{Name: prefix + "tagged"}, &unique)
		want := []protocol.UniqueRule{{Tag: "open", Until: protocol.UniqueUntilEnded}, {Tag: "short", ForMs: 1}}
		if !slices.Equal(unique.Rules, want) {
			t.Errorf("the topic %stagged has the unique rules %v, want %v", prefix, unique.Rules, want)
		}

		group := prefix + "stated"
		c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: group, Rules: protocol.GroupRules{Unordered: true}}, nil)
		c.stateRules(group, protocol.GroupRules{Ordered: true})
		if r.groupRules(group).Ordered {
			t.Errorf("the group %s has forgotten that a worker has stated the rule ordered before", group)
		}
	}
}

// describeSteps lists the steps of a job in the topic and the group with a name.
func (c *conn) describeSteps(name string, offset uint64) string {
	var a protocol.ListStepsAnswer
	c.ok(protocol.OpListSteps, 0, &protocol.ListStepsRequest{Group: name, Topic: name, Offset: offset, MaxValueBytes: 100}, &a)
	var rows []string
	for _, x := range a.Rows {
		rows = append(rows, fmt.Sprintf("%s %s %s", x.Kind, x.State, x.Value))
	}
	return strings.Join(rows, ",")
}

// wantAllOfVersion15 fails if a directory lacks a record type or a row that format version 15 has added.
func wantAllOfVersion15(t *testing.T, dir string) {
	wantAllRecordsOf(t, dir, 15)
	wantRows(t, dir, codec.RowSources, codec.RowKeyRate, codec.RowOtherSites)
}

func TestMixedDirectoryOfVersion15(t *testing.T) {
	t.Parallel()
	const archive = "version15.tar.gz"
	dir := testdir.New(t)
	unpack(t, archive, dir)
	wantAllOfVersion15(t, dir)
	checkMixed(t, archive, 15)

	r := newRig(t, func(o *Options) { mixedOptions(o); o.Dir = dir })
	for _, prefix := range []string{"old-", "new-"} {
		if g, _ := r.e.node.State.Sessions.GroupNamed(prefix + "quotas"); g.Rules.KeyRatePerMs != minuteMs {
			t.Errorf("the group %squotas has the rules %+v", prefix, g.Rules)
		}
		r.as("root").ok(protocol.OpForgetSite, 0, &protocol.ForgetSiteRequest{Addr: prefix + "main:7651"}, nil) // refuses an unknown address
	}
}
