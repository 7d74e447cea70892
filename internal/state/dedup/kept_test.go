package dedup

import (
	"fmt"
	"testing"
)

// Random records go to a table that keeps keys and to one that does not. Only HolderOf may tell them apart.
func TestKeptKeysAreFoundAndChangeNothingElse(t *testing.T) {
	type name struct {
		topic uint32
		key   KeyHash
	}
	random, open := newRand(t), map[name]Holder{}
	isOpen := func(topic uint32, m Holder, _ bool) bool {
		for n, o := range open {
			if n.topic == topic && o.Offset == m.Offset {
				return true
			}
		}
		return false
	}
	plain, table := strict(t), strict(t)
	table.KeepExpired(1000, isOpen)
	const steps, windowMs = 3000, 30
	for nowMs := int64(1); nowMs <= steps; nowMs++ {
		n, unused := name{random.Uint32N(3), KeyHash{random.Uint64N(20)}}, uint64(nowMs)
		verdict, at := plain.CheckKey(n.topic, n.key, nowMs)
		if v, place := table.CheckKey(n.topic, n.key, nowMs); v != verdict || place != at {
			t.Fatalf("at %d, a send gets %s at %v, want %s at %v", nowMs, v, place, verdict, at)
		}
		switch choice := random.IntN(100); {
		case choice < 50 && verdict == Fresh:
			plain.ApplyKey(n.topic, n.key, Place{Offset: unused}, windowMs, nowMs)
			table.ApplyKey(n.topic, n.key, Place{Offset: unused}, windowMs, nowMs)
			if open[n] = (Holder{Offset: unused}); choice < 20 {
				table.FollowDelayed(n.topic, n.key, unused)
				open[n] = Holder{Offset: unused, Number: unused}
			}
		case choice < 80 && open[n].Number != 0:
			moved := Holder{Queue: 1, Offset: unused, Number: unused * random.Uint64N(2)}
			table.MoveDelayed(open[n].Number, moved.Number, moved.Queue, moved.Offset)
			open[n] = moved
		case choice < 97:
			delete(open, n)
		case choice < 98:
			plain.DropTopic(n.topic)
			table.DropTopic(n.topic)
			for key := range uint64(20) {
				delete(open, name{n.topic, KeyHash{key}})
			}
		default:
			rows := rowsOf(t, table.Freeze())
			table = strict(t)
			table.KeepExpired(1000, isOpen)
			for _, r := range rows {
				if err := table.Load(r.kind, r.bytes); err != nil {
					t.Fatal(err)
				}
			}
		}
		if audit(t, table); table.Hash() != plain.Hash() {
			t.Fatalf("at %d, the hashes differ", nowMs)
		}
		for n, want := range open {
			_, got, ok := table.HolderOf(n.topic, n.key)
			if got.ExpiresMs = 0; !ok || got != want {
				t.Fatalf("at %d, %v finds %+v, want %+v", nowMs, n, got, want)
			}
		}
	}
	clear(open)
	table.Age(steps + sweepEveryMs)
	if kept, lost := table.KeptKeys(); kept != 0 || lost != 0 {
		t.Errorf("without open jobs, %d keys are kept and %d were lost", kept, lost)
	}
}

func TestOneTopicLeavesRoomForTheKeptKeysOfOthers(t *testing.T) {
	table := strict(t)
	started := placeOf(2).Offset
	table.KeepExpired(100, func(_ uint32, m Holder, isCrowded bool) bool { return !isCrowded || m.Offset == started })
	for n := range int64(200) {
		table.store(1, fmt.Sprint(n), uint64(1+n/100), 1, n)
	}
	if _, _, ok := table.HolderOf(1, Hash([]byte("100"))); !ok {
		t.Error("a backlog has left no room for a job that has started")
	}
	table.store(2, "other", 1, 1, 200)
	table.Age(201)
	_, _, findsOldest := table.HolderOf(1, Hash([]byte("0")))
	_, _, findsOther := table.HolderOf(2, Hash([]byte("other")))
	if kept, lost := table.KeptKeys(); kept != 51 || lost != 150 || !findsOldest || !findsOther {
		t.Errorf("%d keys are kept and %d lost; the oldest is found: %t, and the other topic's: %t", kept, lost, findsOldest, findsOther)
	}
	if kept, _ := load(t, table.Freeze()).KeptKeys(); kept != 0 {
		t.Errorf("a table without room has loaded %d kept keys", kept)
	}
}
