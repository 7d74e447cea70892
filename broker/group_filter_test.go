package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// A pop that asks for more than the filter lets through gets what fits, and its worker is told once. Any other is refused.
func TestPopsWithOtherTags(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.register("g", "a").Session
	pop := func(tags ...string) *protocol.PopRequest {
		p := popRequest(s, "jobs", 100)
		p.FilterTags = tags
		return p
	}
	c.pop(pop("a", "b"))
	c.send("jobs", tagged("a"), tagged("b"), tagged("c"))
	r.commit()
	if got := c.bodiesOf(c.pop(pop("c", "b", "a"))); len(got) != 2 {
		t.Errorf("more tags get %q", got)
	}
	c.pop(pop())
	c.pop(pop("b", "a"))
	r.commit()
	c.read()
	var m protocol.FilterDiffers
	if len(c.pushes) != 1 || c.pushes[0].Opcode != protocol.OpFilterDiffers || m.Decode(c.pushes[0].body) != nil || m.Session != s || m.Topic != "jobs" {
		t.Errorf("%d pushes, the first %+v", len(c.pushes), m)
	}
	for _, tags := range [][]string{{"a", "c"}, {"c"}} {
		if status, _ := c.refused(protocol.OpPop, 0, pop(tags...)); status != protocol.FilterConflict {
			t.Errorf("tags %v: %s", tags, status)
		}
	}
	all := popRequest(c.register("all", "a").Session, "jobs", 1)
	c.pop(all)
	all.FilterTags = []string{"a"}
	if status, _ := c.refused(protocol.OpPop, 0, all); status != protocol.FilterConflict {
		t.Errorf("a tag where the group reads everything: %s", status)
	}
	// A connection without the feature gets the messages, and no push.
	old := r.dial()
	p := popRequest(old.register("g", "old").Session, "jobs", 1)
	old.pop(p)
	if old.read(); len(old.pushes) != 0 {
		t.Errorf("%d pushes to an old client", len(old.pushes))
	}
}

// What the filter has passed stays passed, what is held is finished, and what comes back and does not fit is passed. Pops
// that wait are asked again.
func TestTheFilterIsChanged(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.register("g", "a").Session
	pop := popRequest(s, "jobs", 100)
	pop.FilterTags = []string{"a", "b"}
	c.send("jobs", tagged("a"), tagged("b"), tagged("c"), tagged("b"))
	r.commit()
	held := c.pop(pop)
	if len(held.Rows) != 3 {
		t.Fatalf("%d messages", len(held.Rows))
	}
	c.change(s, protocol.ChangeEntry{Receipt: held.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: 1000},
		protocol.ChangeEntry{Receipt: held.Rows[1].Receipt, Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: 1000})
	pop.AwaitMs = 60_000
	waiting := c.start(protocol.OpPop, 0, pop)
	want := protocol.SetFilterAnswer{Changed: true, Skipped: 1, Waiting: 2}
	dry := want
	dry.Has, dry.Shared = 2, 0b10
	if got := c.setFilter(true, "c", "a"); got != dry {
		t.Errorf("a dry run tells %+v", got)
	}
	if _, answered := c.peekAnswer(waiting); answered {
		t.Error("a dry run did something")
	}
	if got := c.setFilter(false, "a", "c"); got != want {
		t.Errorf("the change tells %+v", got)
	}
	if a := c.wait(waiting); a.Status != protocol.Empty {
		t.Errorf("a pop that waited for other messages: %s", a.Status)
	}
	if got := c.setFilter(false, "a", "c"); got.Changed {
		t.Error("the same filter is a change")
	}
	if got := c.ack(s, held.Rows[2].Receipt)[0]; got.Status != protocol.OK {
		t.Errorf("an ack of what does not fit any more: %s", got.Status)
	}
	r.advance(2 * time.Second)
	c.send("jobs", tagged("b"), tagged("c"))
	r.again(func(what string) {
		c = r.greeted()
		pop.AwaitMs, pop.FilterTags = 0, []string{"b", "a"}
		if status, _ := c.refused(protocol.OpPop, 0, pop); status != protocol.FilterConflict {
			t.Errorf("%s: the tags of before: %s", what, status)
		}
	})
	r.advance(time.Second)
	pop.FilterTags = []string{"a", "c"}
	if got := c.bodiesOf(c.pop(pop)); len(got) != 2 || got[0]+got[1] != "ac" && got[0]+got[1] != "ca" {
		t.Errorf("%q come", got)
	}
	if got := c.setFilter(true); got != (protocol.SetFilterAnswer{Changed: true, Skipped: 3, Has: 2}) {
		t.Errorf("in the end %+v", got)
	}
}

// A message that waits for its key is passed when it has a turn and does not fit any more. Those behind it go on.
func TestTheFilterIsChangedWhileMessagesWaitForTheirKeys(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{Ordered: true})
	keyed := func(key, tag, body string) codec.Message {
		return codec.Message{OrderKey: key, Tag: tag, Body: []byte(body)}
	}
	c.send("jobs", keyed("k", "a", "first"), keyed("k", "b", "left out"), keyed("k", "c", "skipped"), keyed("k", "b", "left out, too"),
		keyed("k", "a", "second"), keyed("l", "b", "held"), keyed("l", "b", "left out with its key"))
	r.commit()
	pop := popRequest(s, "jobs", 100)
	pop.FilterTags = []string{"a", "b"}
	held := c.pop(pop)
	r.want(c.bodiesOf(held), "first", "held")
	waiting := func(want uint64) {
		t.Helper()
		var keys protocol.ListKeysAnswer
		c.ok(protocol.OpListKeys, 0, &protocol.NameRequest{Name: "g"}, &keys)
		n := uint64(0)
		for _, key := range keys.Rows {
			n += key.Waiting
		}
		if n != want {
			t.Errorf("%d messages wait for their keys, want %d", n, want)
		}
	}
	waiting(4)
	if got, want := c.setFilter(false, "a"), (protocol.SetFilterAnswer{Changed: true, Skipped: 1}); got != want {
		t.Errorf("the change tells %+v, want %+v", got, want)
	}
	waiting(4)
	pop.FilterTags = []string{"a"}
	r.again(func(what string) {
		c = r.dial()
		if got := c.bodiesOf(c.pop(pop)); len(got) > 0 {
			t.Errorf("%s: %q while messages of their keys run", what, got)
		}
	})
	c.ack(s, held.Rows[0].Receipt)
	c.ack(s, held.Rows[1].Receipt)
	next := c.pop(pop)
	r.want(c.bodiesOf(next), "second")
	c.ack(s, next.Rows[0].Receipt)
	if got := c.bodiesOf(c.pop(pop)); len(got) > 0 {
		t.Errorf("%q in the end", got)
	}
	waiting(0)
}
