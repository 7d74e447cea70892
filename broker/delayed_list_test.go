package broker

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/protocol"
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

// delayedList reads the pages of a list with an id.
type delayedList struct {
	c       *conn
	request protocol.FindDelayedRequest
}

// newDelayedList sends the jobs a, b, c and d, which are due in the same millisecond, and begins a list of them.
func newDelayedList(r *rig) *delayedList {
	c := r.dialWithFeatures()
	c.createTopic("t", 1)
	for _, key := range []string{"a", "b", "c", "d"} {
		c.send("t", replacing(key, 30*24*time.Hour, key))
	}
	return &delayedList{c, protocol.FindDelayedRequest{Page: protocol.ListDelayedRequest{Topic: "t", Max: 2}, ListID: 1}}
}

// next returns the unique keys of the next page, followed by "end" if it is the last.
func (l *delayedList) next() []string {
	var a protocol.ListDelayedAnswer
	if l.c.ok(protocol.OpFindDelayed, 0, &l.request, &a); a.Next == 0 {
		return append(a.UniqueKeys, "end")
	}
	l.request.Page.FromMs, l.request.Page.Behind = a.Rows[len(a.Rows)-1].DueMs, a.Next
	return a.UniqueKeys
}

func TestListRepeatsNoJobThatRetentionMovesBetweenItsPages(t *testing.T) {
	r := newRig(t, shortLog)
	list := newDelayedList(r)
	r.want(list.next(), "a", "b")
	end, c := r.e.Log().Appended(), r.dial()
	r.fill(c, "old", 12)
	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "old"}, nil)
	r.cover()
	if r.pass(time.Minute); r.e.Log().First() < end {
		t.Fatal("retention has not copied the jobs")
	}
	r.want(list.next(), "c", "d")
	r.want(list.next(), "end")
}

func TestPageOfAListCanBeRepeated(t *testing.T) {
	r := newRig(t, nil)
	list := newDelayedList(r)
	r.want(list.next(), "a", "b")
	list.c.send("t", replacing("a", 40*24*time.Hour, "later"), replacing("c", time.Hour, "earlier"), replacing("new", 50*24*time.Hour, ""))
	lost := *list
	r.want(lost.next(), "d", "c")
	r.want(list.next(), "d", "c")
	r.want(list.next(), "end")
}

func TestForgottenListContinuesAtItsPosition(t *testing.T) {
	for name, forget := range map[string]func(*rig, delayedList){
		"idle": func(r *rig, _ delayedList) { r.advance(6 * time.Minute) },
		"displaced": func(r *rig, other delayedList) {
			for range 64 {
				r.advance(time.Millisecond)
				other.request.ListID++
				other.request.Page.FromMs, other.request.Page.Behind = 0, 0
				other.next()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			list := newDelayedList(r)
			r.want(list.next(), "a", "b")
			forget(r, *list)
			list.c.send("t", replacing("new", 50*24*time.Hour, ""))
			r.want(list.next(), "c", "d")
			r.want(list.next(), "new", "end") // only a new list has this job
		})
	}
}

func TestAssignedGroupSkipsATransactionThatWasNeverCommitted(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(1, protocol.GroupRules{})
	half := after(protocol.MaxDelayMs*time.Millisecond, "open")
	half.Properties = []codec.Property{{Name: codec.PropertyProducers, Value: "shop"}}
	c.send("jobs", half, after(protocol.MaxDelayMs*time.Millisecond, "delayed"))
	r.clock.add(400 * 24 * time.Hour)
	r.advance(time.Second)
	r.want(c.pullAll(), "delayed")
}
