package tasks

import (
	"fmt"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

var key = Key{Group: 1, Topic: 2}

func count(table *Table, tag string, e Event, nowMs int64) {
	e.Key, e.Hash = key, codec.TagHash(tag)
	table.CountNamed(&e, []byte(tag), nowMs)
}

func declare(table *Table, session uint64, nowMs int64, tags ...string) {
	r := protocol.DeclareTasksRequest{Session: session}
	for _, tag := range tags {
		r.Tasks = append(r.Tasks, protocol.DeclaredTask{Tag: tag})
	}
	table.Declare(key, &r, Digest(r), nowMs)
}

func reportOf(table *Table, tag string, nowMs int64) (x Report, ok bool) {
	table.Keys(nowMs)
	for _, x := range table.Reports(key, nowMs, nowMs) {
		if x.Tag == tag {
			return x, true
		}
	}
	return x, false
}

func TestATaskIsFailingUntilASuccessAndTenQuietMinutes(t *testing.T) {
	table := NewTable()
	want := func(minute, sinceMinute int64) {
		t.Helper()
		if x, _ := reportOf(table, "a", minute*minuteMs); x.FailingMs != uint64(sinceMinute*minuteMs) {
			t.Errorf("in minute %d it is failing since %d ms, want minute %d", minute, x.FailingMs, sinceMinute)
		}
	}
	count(table, "a", Failure(protocol.AttemptLost, ""), minuteMs) // another job may have killed the worker
	want(1, 0)
	count(table, "a", Failure(protocol.AttemptFailed, "no route"), 2*minuteMs)
	want(30, 2)
	count(table, "a", Failure(protocol.AttemptLost, "died alone"), 31*minuteMs)
	count(table, "a", Event{Outcome: Done}, 32*minuteMs)
	want(40, 2)
	want(41, 0)
	count(table, "a", Failure(protocol.AttemptExpired, ""), 45*minuteMs)
	want(45, 45)
}

func TestCountsAndTimesAgeButMetricsDoNot(t *testing.T) {
	table := NewTable()
	declare(table, 1, 0, "a")
	count(table, "a", Event{Outcome: Done, RanMs: 1000}, 0)
	count(table, "a", Event{Outcome: Done, RanMs: 10}, 40*minuteMs)
	for _, want := range []struct{ minute, done, p99 uint64 }{{59, 2, 1000}, {60, 1, 10}, {99, 1, 0}, {100, 0, 0}} {
		if x, _ := reportOf(table, "a", int64(want.minute)*minuteMs); x.Done != want.done || x.RunP99Ms != want.p99 {
			t.Errorf("want %+v, got %d done and a p99 of %d ms", want, x.Done, x.RunP99Ms)
		}
	}
	if got := table.Totals(key); got[0].Task != "a" || got[0].Done != 2 {
		t.Errorf("%+v", got)
	}
}

func TestSendersCannotDisplaceDeclaredTasksOrAddMetrics(t *testing.T) {
	table := NewTable()
	for i := range 10_000 {
		table.Started(Key{Group: uint32(i%100 + 1), Topic: 2}, []Start{{Tag: fmt.Append(nil, i), First: true}}, 1, 0, 0)
	}
	declare(table, 1, 0, "a")
	count(table, "a", Event{Outcome: Done}, 0)
	count(table, "new", Event{Outcome: Done}, 0)
	if table.undeclared != MaxUndeclared {
		t.Errorf("%d undeclared rows", table.undeclared)
	}
	if got := table.Totals(key); len(got) != 2 || got[0].Task != "a" || got[0].Done != 1 || got[1].Task != "" || got[1].Done != 1 {
		t.Errorf("%+v", got)
	}
}

func TestRowsExpireAnHourAfterTheirLastJobOrADayAfterTheirLastWorker(t *testing.T) {
	table := NewTable()
	declare(table, 1, 0, "kept", "dropped")
	declare(table, 2, 0, "kept")
	count(table, "undeclared", Event{Outcome: Done}, 0)
	table.SessionEnded(1, 0)
	for _, x := range []struct {
		minute int64
		tag    string
		exists bool
	}{{59, "undeclared", true}, {61, "undeclared", false}, {1439, "dropped", true}, {1441, "dropped", false}, {1441, "kept", true}} {
		if _, ok := reportOf(table, x.tag, x.minute*minuteMs); ok != x.exists {
			t.Errorf("want %+v", x)
		}
	}
	table.Forget(key.Group, 0)
	table.SessionEnded(2, 0)
	if table.declared+table.undeclared+len(table.subs)+len(table.lists)+len(table.complete) != 0 {
		t.Errorf("something is left: %+v", table)
	}
}

func numbered(prefix string, n int) (tags []string) {
	for i := range n {
		tags = append(tags, fmt.Sprint(prefix, i))
	}
	return tags
}

func TestTasksWithoutWorkersMakeRoomOnlyWhenItIsNeeded(t *testing.T) {
	table := NewTable()
	idle := protocol.DeclareTasksRequest{Session: 9, Tasks: []protocol.DeclaredTask{{Tag: "nightly"}}}
	table.Declare(Key{Group: 7, Topic: 7}, &idle, Digest(idle), 0)
	table.SessionEnded(9, 0)
	old := append(numbered("old", MaxDeclared-2), "kept")
	declare(table, 1, 0, old...)
	count(table, "kept", Event{Outcome: Done}, 0)
	table.SessionEnded(1, 0)

	declare(table, 2, 0, old...)
	if len(table.Keys(0)) != 2 {
		t.Error("a restarted worker has displaced the task of another group, although it needs no new row")
	}
	table.SessionEnded(2, 0)
	declare(table, 3, 0, append(numbered("renamed", 10), "kept")...)
	if x, _ := reportOf(table, "kept", 0); !table.AllHaveDeclared(key.Group, 1) || x.Done != 1 {
		t.Errorf("the group's former tasks must make room for its new ones: %d rows, and %+v", table.declared, x)
	}
}

func TestADeclarationEndsWithItsTopic(t *testing.T) {
	table := NewTable()
	declare(table, 1, 0, "a")
	if table.Forget(0, key.Topic); table.AllHaveDeclared(key.Group, 1) {
		t.Error("the tasks of a new topic with the same name would count as ones that no worker knows")
	}
}

func TestAWorkerWhoseTasksExceedTheLimitHasNotDeclaredAll(t *testing.T) {
	table := NewTable()
	many := numbered("task", MaxDeclared)
	declare(table, 1, 0, many...)
	declare(table, 2, 0, many...)
	if !table.AllHaveDeclared(key.Group, 2) || len(table.lists) != 1 {
		t.Errorf("two equal workers have %d lists, and %d of them are complete", len(table.lists), table.complete[key.Group])
	}
	if declare(table, 2, 0, "one more"); table.AllHaveDeclared(key.Group, 2) {
		t.Error("the task beyond the limit would count as one that no worker knows")
	}
}
