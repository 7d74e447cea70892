package main

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/work/declare"
	"github.com/leasemq/leasemq/protocol"
)

// shardSet has brokers by their names, each of which is one letter.
type shardSet map[string]*simulatedBroker

func (s shardSet) list(names string) string {
	var entries []string
	for name := range strings.SplitSeq(names, "") {
		entries = append(entries, name+"="+s[name].Addr)
	}
	return strings.Join(entries, ",")
}

func (s shardSet) ticks(t *testing.T) (sent uint64) {
	for _, b := range s {
		schedules, err := dial(t, b).Schedules(within(t), "")
		noError(t, err)
		sent += schedules[0].Sent
	}
	return sent
}

// wantEachTickOnce lets a schedule of one minute tick three times.
func (s shardSet) wantEachTickOnce(t *testing.T) {
	t.Helper()
	before := s.ticks(t)
	time.Sleep(3 * time.Minute)
	if got := s.ticks(t) - before; got != 3 {
		t.Errorf("the shards have sent %d ticks in three minutes", got)
	}
}

// keyOn returns a key that belongs to the shard owner among names.
func keyOn(owner, names string) string {
	list := strings.Split(names, "")
	for n := 0; ; n++ {
		if key := fmt.Sprint("k", n); list[protocol.ShardOfKey(list, key)] == owner {
			return key
		}
	}
}

func TestAddAndRemoveAShard(t *testing.T) {
	simulate(t, func(t *testing.T) {
		time.Sleep(time.Second) // away from the ticks
		s, moving := shardSet{}, keyOn("d", "abcd")
		put := "schedule put " + moving + " --topic ticks --every 1m"
		for _, name := range []string{"a", "b", "c"} {
			s[name] = newBroker(t, "--shard", name)
			commandLine(t, s[name], put)
		}
		send := func(names string) []string {
			return []string{"send", "--shards", s.list(names), "--topic", "orders", "--unique-key", moving, "job"}
		}
		fails(t, exitError, "until 'leasemq shard set'", send("abc")...)
		wantAll(t, succeeds(t, "", "shard", "set", s.list("abc")).stdout, "stored the list a,b,c on a, b, c")
		wantAll(t, succeeds(t, "", "shard", "set", s.list("abc")).stdout, "already has")
		succeeds(t, "", send("abc")...)

		s["d"] = newBroker(t, "--shard", "d")
		grow := []string{"shard", "set", s.list("abcd")}
		fails(t, exitError, "would move to shard d, which lacks it", grow...)
		commandLine(t, s["d"], put)
		s.wantEachTickOnce(t)
		fails(t, exitError, "topic orders has live unique keys", grow...)
		time.Sleep(10 * time.Minute)
		commandLine(t, s["d"], "schedule pause "+moving)
		fails(t, exitError, "is paused on only one of them", grow...)
		commandLine(t, s["d"], "schedule resume "+moving)
		succeeds(t, "", append(grow, "--dry-run")...)
		wantAll(t, commandLine(t, s["d"], "shard show").stdout, "stores no messages")
		wantAll(t, succeeds(t, "", grow...).stdout, "on a, b, c, d")
		s.wantEachTickOnce(t)
		wantAll(t, commandLine(t, s["a"], put).stderr, "ticks only on shard d")
		fails(t, exitError, "the key belongs to shard d", send("abc")...)
		succeeds(t, "", send("abcd")...)

		shrink := []string{"shard", "set", s.list("abc")}
		fails(t, exitError, "shard d would keep its keys", shrink...)
		shrink = append(shrink, "--leaving", s.list("d"))
		fails(t, exitError, "shard d: topic orders has live unique keys", shrink...)
		wantAll(t, succeeds(t, "", append(shrink, "--force")...).stdout, "on d, a, b, c")
		s.wantEachTickOnce(t)
		wantAll(t, succeeds(t, "", send("abcd")...).stderr, "a duplicate")
		fails(t, exitError, "wrong shard", append(send("abcd"), "--unique-key", "new", "--key", moving)...)
	})
}

func TestUpgradedShardsGetTheirListUnderLoad(t *testing.T) {
	simulate(t, func(t *testing.T) {
		time.Sleep(time.Second)
		s := shardSet{"a": startWithDead(t, 1), "b": startWithDead(t, 1)} // both with the key k
		put := "schedule put " + keyOn("b", "ab") + " --topic ticks --every 1m"
		commandLine(t, s["a"], put)
		for name, b := range s {
			commandLine(t, b, "send --topic orders --unique-key "+keyOn("c", "abc")+" job")
			b.stop()
			b.options.Shard = name
			b.start()
			wantAll(t, commandLine(t, b, "shard show").stdout, "checks no keys")
		}
		fails(t, exitError, "would move to shard b, which lacks it", "shard", "set", s.list("ab"))
		commandLine(t, s["b"], put)
		s["c"] = newBroker(t)
		fails(t, exitError, "live unique keys", "shard", "set", s.list("abc"))
		delete(s, "c")
		succeeds(t, "", "shard", "set", s.list("ab"))
		s.wantEachTickOnce(t)
		for _, b := range s {
			commandLine(t, b, "topic create repairs")
			wantAll(t, commandLine(t, b, "dlq retry --group billing --key k --to repairs").stdout, "1 of 1")
		}

		backup, restored := filepath.Join(testdir.New(t), "backup"), filepath.Join(testdir.New(t), "data")
		at(t, s["a"], "", "backup", backup)
		s["a"].stop()
		succeeds(t, "", "restore", backup, "--data", restored)
		b := s["a"]
		b.options.Dir, b.options.Shard = restored, ""
		b.start()
		fails(t, exitError, "the key belongs to shard b", "send", "--addr", b.Addr, "--topic", "orders", "--key", keyOn("b", "ab"), "job")
	})
}

func TestWorkerSaysThatOnlyAnotherShardTicksItsSchedule(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := shardSet{"a": newBroker(t, "--shard", "a"), "b": newBroker(t, "--shard", "b")}
		succeeds(t, "", "shard", "set", s.list("ab"))
		schedule := client.Schedule{Name: keyOn("b", "ab"), Every: time.Minute, Message: client.Message{Topic: "ticks"}}
		for shard, want := range map[string]string{"a": "it ticks only on shard b", "b": `msg="put a schedule"`} {
			var log strings.Builder
			logger := slog.New(slog.NewTextHandler(&log, nil))
			err := declare.Schedule{Schedule: schedule}.Put(within(t), dial(t, s[shard]), logger)
			noError(t, err)
			wantAll(t, log.String(), want)
		}
	})
}

// newShards starts a shard for each letter of names, and stores their list.
func newShards(t *testing.T, names string) shardSet {
	time.Sleep(time.Second) // away from the ticks
	s := shardSet{}
	for name := range strings.SplitSeq(names, "") {
		s[name] = newBroker(t, "--shard", name)
	}
	succeeds(t, "", "shard", "set", s.list(names))
	return s
}

func TestApplyAndTheCommandsForSchedulesReachEveryShard(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s, name := newShards(t, "abc"), keyOn("b", "abc")
		sharded := func(line string) []string { return append(strings.Fields(line), "--shards", s.list("abc")) }
		file := "topics:\n  ticks:\nschedules:\n  " + name + ": {topic: ticks, every: 1m}\n"
		if got := succeeds(t, file, sharded("apply -")...); strings.Count(got.stdout, "created schedule") != 3 || got.stderr != "" {
			t.Errorf("apply prints %+v", got)
		}
		s.wantEachTickOnce(t)
		succeeds(t, "", "shard", "check", s.list("abc"))

		fails(t, exitError, "--shards lacks b", "schedule", "pause", name, "--shards", s.list("ac"))
		wantAll(t, succeeds(t, "", sharded("schedule pause -o json "+name)...).stdout, `{"shards":{"a":{"done":"paused"`, `"c":{"done":"paused"`)
		before := s.ticks(t)
		if time.Sleep(3 * time.Minute); s.ticks(t) != before {
			t.Error("a paused schedule has ticked")
		}
		succeeds(t, "", sharded("schedule resume "+name)...)
		succeeds(t, "", sharded("schedule reset --all")...)
		s.wantEachTickOnce(t)
		wantAll(t, succeeds(t, "", sharded("schedule run "+name)...).stdout, "on shard b")
		succeeds(t, "", sharded("schedule put "+name+" --topic ticks --every 2m")...)
		list := succeeds(t, "", sharded("schedule list -o json")...)
		if wantAll(t, list.stdout, `"shard":"b"`, `"every_ms":120000`, `"sent":6`); strings.Count(list.stdout, name) != 1 || list.stderr != "" {
			t.Errorf("the list is %+v", list)
		}

		commandLine(t, s["b"], "schedule delete "+name)
		wantAll(t, succeeds(t, "", sharded("schedule list")...).stderr, "it never ticks, because shard b lacks it")
		fails(t, exitError, "has failed on b", sharded("schedule resume "+name)...)
		succeeds(t, "", sharded("schedule delete "+name)...)
		fails(t, exitError, "no shard has the schedule", sharded("schedule delete "+name)...)
		succeeds(t, "", sharded("schedule delete --if-exists "+name)...)

		commandLine(t, s["c"], "topic create wide --queues 16")
		narrow := filepath.Join(t.TempDir(), "narrow.yaml")
		noError(t, os.WriteFile(narrow, []byte("topics:\n  wide: {queues: 2}\n"), 0o600))
		fails(t, exitUsage, "cannot be applied to shard c", sharded("apply "+narrow)...)
		if topics := commandLine(t, s["a"], "topic list").stdout; strings.Contains(topics, "wide") {
			t.Errorf("a shard was changed although another one has refused the file:\n%s", topics)
		}
		s["c"].stop()
		fails(t, exitError, "shard c", sharded("schedule put "+name+" --topic ticks --every 1m")...)
	})
}

func TestShardCheckNamesEachDifference(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s, moved, lost := newShards(t, "ab"), keyOn("c", "abc"), keyOn("b", "abc")
		check := func() result { return leasemq(t, strings.NewReader(""), "shard", "check", s.list("abc")) }
		wantDifferences := func(want ...string) {
			t.Helper()
			if got := check(); got.code != exitError || got.stdout != strings.Join(want, "\n")+"\n" {
				t.Errorf("the exit code is %d, and the output:\n%s%s", got.code, got.stdout, got.stderr)
			}
		}
		s["c"] = newBroker(t, "--shard", "c")
		file := "topics:\n  ticks:\ngroups:\n  billing: {topics: [ticks]}\nschedules:\n  " + moved + ": {topic: ticks, every: 1m}\n"
		succeeds(t, file, "apply", "-", "--shards", s.list("abc"))
		former := []string{"a", "b"}[protocol.ShardOfKey([]string{"a", "b"}, moved)]
		backup := filepath.Join(testdir.New(t), "backup")
		at(t, s[former], "", "backup", backup)
		succeeds(t, "", "shard", "set", s.list("abc"))
		wantAll(t, succeeds(t, "", "shard", "check", s.list("abc")).stdout, "the same list")

		s[former].stop()
		s[former].options.Dir = filepath.Join(testdir.New(t), "data")
		succeeds(t, "", "restore", backup, "--data", s[former].options.Dir)
		s[former].start()
		oldList := "shard " + former + " has the list a,b instead of a,b,c"
		wantDifferences(oldList, "schedule "+moved+": it ticks on each of "+former+",c")
		wantAll(t, succeeds(t, "", "send", "--shards", s.list("abc"), "--topic", "ticks", "job").stderr, oldList)
		succeeds(t, "", "shard", "set", s.list("abc"))

		commandLine(t, s["a"], "schedule put "+lost+" --topic ticks --every 1m")
		commandLine(t, s["b"], "group update billing --ordered")
		commandLine(t, s["c"], "topic create extra")
		wantDifferences(
			"groups > billing > ordered: false on a,c; true on b",
			"topics > extra: missing on a,b; present on c",
			"schedule "+lost+": it never ticks, because shard b lacks it",
			"schedule "+lost+": missing on b,c")
		commandLine(t, s["c"], "schedule pause "+moved)
		wantAll(t, check().stdout, "paused is false on a, but true on c")
	})
}
