package summary

import (
	"errors"
	"fmt"
	"iter"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestByGroup(t *testing.T) {
	sums := ByGroup([]client.Backlog{
		{Topic: "a", Delayed: 9},
		{Topic: "a", Group: "g", Ready: 1, Leased: 2, Waiting: 3, Open: 4, Delayed: 5, Dead: 6, Settled: 7, Sent: 8, Oldest: time.Second, Paused: true, PauseLeft: time.Hour},
		{Topic: "a", Group: "h", Ready: 1, Open: 1},
		{Topic: "b", Group: "g", Ready: 10, Leased: 20, Waiting: 30, Open: 40, Delayed: 50, Dead: 60, Settled: 70, Sent: 80, Oldest: time.Minute, Filtered: true, Paused: true, PauseLeft: time.Hour},
	})
	want := client.Backlog{
		Group: "g", Ready: 11, Leased: 22, Waiting: 33, Open: 44, Delayed: 55, Dead: 66, Settled: 77, Sent: 88, Oldest: time.Minute, Filtered: true, Paused: true, PauseLeft: time.Hour,
	}
	if len(sums) != 2 || *sums["g"] != want || sums["h"].Open != 1 {
		t.Errorf("%+v, %+v", sums["g"], sums["h"])
	}
	if got := Retrying(sums["g"]); got != 11 {
		t.Errorf("%d come back later", got)
	}
	if got := Retrying(&client.Backlog{Ready: 2, Open: 1}); got != 0 {
		t.Errorf("%d come back later", got)
	}
}

func letters(err error, list ...client.DeadLetter) iter.Seq2[*Job, error] {
	return func(yield func(*Job, error) bool) {
		for i := range list {
			if !yield(&Job{DeadLetter: list[i]}, nil) {
				return
			}
		}
		if err != nil {
			yield(nil, err)
		}
	}
}

func TestKinds(t *testing.T) {
	early, late := time.Unix(1, 0), time.Unix(2, 0)
	all := []client.DeadLetter{
		{Kind: "k1", Error: "one", DiedAt: early}, {Kind: "k2", Error: "new", DiedAt: late}, {Kind: "k2", Error: "old", DiedAt: early},
		{Kind: "expired", End: client.AttemptExpired}, {Kind: "k2", DiedAt: early},
	}
	kinds, looked, err := Kinds(letters(nil, all...), 2, nil)
	if err != nil || looked != 5 || len(kinds) != 2 || *kinds[0] != (Kind{Kind: "k2", Count: 3, Oldest: early, Newest: late, Error: "new"}) || kinds[1].Kind != "k1" {
		t.Errorf("%v of %d, %v", kinds, looked, err)
	}
	n := 0
	kinds, looked, err = Kinds(letters(nil, all...), 10, func() bool { n++; return n == 4 })
	if err != nil || looked != 4 || len(kinds) != 3 || *kinds[1] != (Kind{Kind: "expired", Count: 1, End: client.AttemptExpired}) {
		t.Errorf("%v of %d, %v", kinds, looked, err)
	}
	lost := errors.New("lost")
	if _, looked, err = Kinds(letters(lost, all...), 10, nil); err != lost || looked != 5 {
		t.Errorf("%d, %v", looked, err)
	}
}

func TestTopicWithHiddenGroupsIsNotUnread(t *testing.T) {
	// Without an unread topic, Unread does not use the client.
	unread, err := Unread(t.Context(), nil, []client.Backlog{{Topic: "rem", Delayed: 50, HiddenGroups: 1}})
	if len(unread) != 0 || err != nil {
		t.Errorf("got %v, %v", unread, err)
	}
}

func TestAnErrorWithVeryManyTagsHasOneKind(t *testing.T) {
	kinds, _, _ := Kinds(func(yield func(*Job, error) bool) {
		for i := range 200 {
			yield(&Job{DeadLetter: client.DeadLetter{Kind: "a", Tag: fmt.Sprint(i), DiedAt: time.Unix(int64(i+1), 0)}}, nil)
		}
	}, 100, nil)
	if k := kinds[0]; len(kinds) != 1 || !k.AnyTag || k.Count != 200 || k.Oldest.Unix() != 1 || k.Newest.Unix() != 200 {
		t.Errorf("%d kinds, and the first is %+v", len(kinds), k)
	}
}
