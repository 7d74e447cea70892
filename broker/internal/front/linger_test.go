package front

import (
	"testing"
	"time"
)

func TestOnlyManySendersMakeTheBrokerLinger(t *testing.T) {
	for _, c := range []struct {
		senders     int
		every, want time.Duration // every is the time between two sends of one connection
	}{
		{senders: 1, every: time.Millisecond},
		{senders: 1, every: time.Hour},
		{senders: manySenders, every: time.Second},
		{senders: manySenders + 1, every: 400 * time.Microsecond, want: 100 * time.Microsecond},
		{senders: 256, every: 28 * time.Millisecond, want: 7 * time.Millisecond},
	} {
		var counter sendCounter
		marks := make([]sendMark, c.senders)
		for round, want := range []time.Duration{0, c.want, c.want} {
			for i := range marks {
				if got := counter.note(&marks[i], time.Hour+time.Duration(round)*c.every); got != want {
					t.Fatalf("%d senders, every %v, round %d: the linger is %v, want %v", c.senders, c.every, round, got, want)
				}
			}
		}
	}
}

func TestTwoSendersDoNotMakeTheBrokerLingerWhateverTheirPace(t *testing.T) {
	var counter sendCounter
	var marks [2]sendMark
	for i := range 1000 {
		sender := 0
		if i%100 == 0 {
			sender = 1
		}
		if got := counter.note(&marks[sender], time.Duration(i)*time.Millisecond); got != 0 {
			t.Fatalf("the linger of send %d is %v", i, got)
		}
	}
}

func TestAQuickSenderAmongManySlowOnesShortensTheLinger(t *testing.T) {
	const quickEvery = 400 * time.Microsecond
	var counter sendCounter
	var quick sendMark
	var slow [100]sendMark
	for i := range 3 * len(slow) {
		at := time.Duration(i) * quickEvery
		got := max(counter.note(&quick, at), counter.note(&slow[i%len(slow)], at))
		if i > len(slow) && got != quickEvery/lingerDivisor {
			t.Fatalf("the linger of round %d is %v", i, got)
		}
	}
}
