package drill

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestTickLedgerFindsEachViolation(t *testing.T) {
	at := func(second int) time.Time { return time.Unix(int64(1000+second), 0).UTC() }
	l := tickLedger{first: at(0), outages: [][2]time.Time{{at(2), at(3)}}, messages: map[client.MessageID]time.Time{}}
	for i, second := range []int{0, 1, 1, 3, 5, 7} {
		l.messages[client.MessageID{byte(i)}] = at(second)
	}
	want := TickVerdict{Ticks: 8, Missed: 2, Twice: 1, Lost: 1, Stalled: 2}
	if got := l.judge(&client.ScheduleInfo{Last: at(7), Missed: 2}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
