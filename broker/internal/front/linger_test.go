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
		{senders: manySends, every: time.Second},
		{senders: manySends + 1, every: 400 * time.Microsecond, want: 100 * time.Microsecond},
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
