package broker

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// Keys expire sooner than most delays. Time passes in whole seconds, and jobs are due between two of them.
func TestOnlyTheLastReplacementRunsAmongRandomEvents(t *testing.T) {
	type job struct {
		body string
		ref  protocol.DelayRef
		left time.Duration
	}
	random, r := testsize.Rand(t), newRig(t, shortLog)
	r.dial().ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "t", Queues: 2, UniqueKeyMs: 1000}, nil)
	rules := []protocol.UniqueUntil{protocol.UniqueUntilWindow, protocol.UniqueUntilStarted, protocol.UniqueUntilEnded}
	delayed := map[string]*job{} // by unique key
	passSecond := func() {
		var due []string
		for key, j := range delayed {
			if j.left -= time.Second; j.left < 0 {
				due = append(due, j.body)
				delete(delayed, key)
			}
		}
		r.advance(time.Second)
		slices.Sort(due)
		r.want(slices.Sorted(slices.Values(r.dial().bodies("t"))), due...)
	}
	for step := 0; step < 300 && !t.Failed(); step++ {
		c, key := r.dialWithFeatures(), fmt.Sprint(random.IntN(5))
		delay := time.Duration(random.IntN(5))*time.Second + time.Second/2
		switch j, percent := delayed[key], random.IntN(100); {
		case percent < 45:
			body := fmt.Sprint(step, strings.Repeat(".", random.IntN(30)))
			delayed[key] = &job{body, refOf(c.send("t", replacing(key, delay, body))[0]), delay}
		case percent < 55 && j != nil:
			j.ref.Handle, j.left = c.reschedule("t", j.ref, delay).Handle, delay
		case percent < 60 && j != nil:
			c.recall("t", j.ref)
			delete(delayed, key)
		case percent < 82:
			passSecond()
		case percent < 86:
			c.ok(protocol.OpPutTopic, 0, putUniqueUntil("t", rules[random.IntN(len(rules))]), nil)
		case percent < 88:
			c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "t"}, nil)
			clear(delayed)
		case percent < 91:
			position := r.e.Log().Appended()
			r.fill(c, "old", 4)
			r.cover()
			passSecond()
			passSecond()
			r.pass(0)
			if r.e.Log().First() < position {
				t.Fatal("retention has not copied the jobs")
			}
		case percent < 95:
			r.cover()
		default:
			r.restart()
		}
	}
	for len(delayed) > 0 {
		passSecond()
	}
	r.wantJobs("t")
}
