package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func TestEveryKindOfFailedAttemptIsCounted(t *testing.T) {
	r := newRig(t, nil)
	check := func(total, lastMinute uint64) {
		t.Helper()
		var a protocol.ListFailuresAnswer
		r.dial().ok(protocol.OpListFailures, 0, nil, &a)
		if want := []protocol.GroupFailures{{Total: total, LastMinute: lastMinute, Name: "g"}}; !slices.Equal(a.Groups, want) {
			t.Errorf("got %+v, want %+v", a.Groups, want)
		}
	}
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.limited("g", protocol.GroupRules{})
	c.sendBodies("jobs", "a")
	c.failOnce(s, "jobs", "no route")
	check(1, 1)

	short := popRequest(s, "jobs", 1)
	short.InvisibleMs = 1000
	c.pop(short)
	r.beatFor(c, s, 5*time.Second)
	check(2, 2)

	long := popRequest(s, "jobs", 1)
	long.InvisibleMs = 120_000
	c.pop(long)
	seconds := func(n int) {
		for range n {
			r.advance(time.Second)
		}
	}
	seconds(40) // the session is lost after 10 s
	check(3, 3)
	seconds(20)
	check(3, 1)
	seconds(20)
	check(3, 0)
}
