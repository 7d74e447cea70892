package broker

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/storage/scheduler"
)

// interruption is a context that calls do when a list first asks whether it has ended, which is in the middle of its
// scan.
type interruption struct {
	context.Context
	do func()
}

func (c *interruption) Err() error {
	if do := c.do; do != nil {
		c.do = nil
		do()
	}
	return nil
}

func TestListHasTheJobsThatMoveWhileItIsRead(t *testing.T) {
	const jobs, month = 5, 30 * 24 * time.Hour
	for name, move := range map[string]func(*rig, *conn){
		"retention": func(r *rig, _ *conn) {
			end := r.e.Log().Appended()
			if r.fillAndRetire(12); r.e.Log().First() < end {
				r.t.Fatal("retention has not copied the jobs")
			}
		},
		"replacement": func(_ *rig, c *conn) {
			for range 2 {
				for i := range jobs {
					m := replacing(fmt.Sprint(i), month+time.Duration(i)*time.Second, fmt.Sprint(i))
					m.Key = m.UniqueKey
					c.send("t", m)
				}
			}
			c.send("t", after(time.Minute, "new")) // it must not displace an older job
		},
	} {
		for _, pageRows := range []int{1, 2, jobs, 100} {
			t.Run(fmt.Sprint(name, ", pages of ", pageRows), func(t *testing.T) {
				r := newRig(t, shortLog)
				c := r.dialWithFeatures()
				c.createTopic("t", 1)
				var want, listed []string
				for i := range jobs {
					m := replacing(fmt.Sprint(i), month+time.Duration(i)*time.Second, fmt.Sprint(i))
					m.Key, want = m.UniqueKey, append(want, m.UniqueKey)
					c.send("t", m)
				}
				ctx := &interruption{t.Context(), func() { move(r, c) }}
				for from, more := (scheduler.ListPlace{}), true; more; {
					rows, next, err := r.e.node.Delays.List(ctx, 1, from, pageRows)
					if err != nil {
						t.Fatal(err)
					}
					for _, row := range rows {
						listed, from = append(listed, row.Key), scheduler.ListPlace{DueMs: int64(row.DueMs), Behind: next}
					}
					more = next != 0
				}
				if pageRows < jobs { // a job that moves after its page can appear on a later one too
					listed = slices.Compact(slices.DeleteFunc(listed, func(key string) bool { return key == "" }))
				}
				r.want(listed, want...)
				r.clock.add(2 * month)
				r.advance(time.Second)
				r.want(slices.DeleteFunc(r.dial().bodies("t"), func(body string) bool { return body == "new" }), want...)
			})
		}
	}
}
