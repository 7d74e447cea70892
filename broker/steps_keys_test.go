package broker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

const parentsKey = "acme"

// leaseParent gives the group rules, and leases a job with parentsKey.
func (r *stepRig) leaseParent(rules protocol.GroupRules) (receipt []byte) {
	r.updateRules(rules)
	r.c.send("t", codec.Message{OrderKey: parentsKey, Body: []byte("parent")})
	return r.takeOne()
}

func (r *stepRig) updateRules(rules protocol.GroupRules) {
	r.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "t", Rules: rules}, nil)
	r.advance(time.Second)
}

// offeringKey returns a STEP that offers parentsKey to all children.
func (r *stepRig) offeringKey(receipt []byte, entries ...protocol.StepEntry) *protocol.StepRequest {
	request := &protocol.StepRequest{Session: r.session, Receipt: receipt, Entries: entries}
	for _, x := range entries {
		key := ""
		if x.Topic != "" {
			key = parentsKey
		}
		request.InheritedKeys = append(request.InheritedKeys, key)
	}
	return request
}

func sendChild(t testing.TB, name string, m codec.Message) protocol.StepEntry {
	data, err := m.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	return protocol.StepEntry{Op: protocol.SendChild, Name: name, Topic: "t", Data: data}
}

// runOneByOne acks the jobs until none is ready, and returns their bodies. It fails if two are ready at once.
func (r *stepRig) runOneByOne() (bodies []string) {
	r.t.Helper()
	for {
		r.advance(time.Second)
		r.commit()
		popped := r.c.pop(popRequest(r.session, "t", protocol.MaxPopMessages))
		if len(popped.Rows) == 0 {
			return bodies
		}
		if len(popped.Rows) > 1 {
			r.t.Fatalf("after %q, %d jobs start at once", bodies, len(popped.Rows))
		}
		bodies = append(bodies, r.c.bodyOf(&popped, 0))
		r.c.ack(r.session, popped.Rows[0].Receipt)
	}
}

func TestAChildDoesNotWaitBehindItsParentWhenTheGroupBecomesOrdered(t *testing.T) {
	t.Parallel()
	named := fanOut(t, "t", "a", "b")
	for i, body := range []string{"a", "b"} {
		named[i+1].Data = sendChild(t, "", codec.Message{OrderKey: parentsKey, Body: []byte(body)}).Data
	}
	parents := map[string]struct {
		entries []protocol.StepEntry
		cause   protocol.Cause
		want    []string
	}{
		"gathers":   {fanOut(t, "t", "a", "b"), protocol.CauseSuspended, []string{"a", "b", "parent"}},
		"names key": {named, protocol.CauseSuspended, []string{"a", "b", "parent"}},
		"retries a step": {
			slices.Concat(fanOut(t, "t", "a", "b"), failedTry("flaky", 1, time.Hour), awaitAll("flaky", "g")),
			protocol.CauseFailed, []string{"a", "b", "parent"},
		},
		"sends and waits": {
			[]protocol.StepEntry{sendChild(t, "send", codec.Message{Body: []byte("a")}), awaitSignal("from a")},
			protocol.CauseSuspended, []string{"a"},
		},
	}
	ordered := protocol.GroupRules{Ordered: true}
	for name, x := range parents {
		for _, when := range []string{"while it is leased", "while it waits", "before a replay", "before a snapshot"} {
			t.Run(name+", "+when, func(t *testing.T) {
				r := newRecoveryRig(t, nil)
				receipt := r.leaseParent(protocol.GroupRules{MaxPerKey: 5})
				r.c.ok(protocol.OpStep, 0, r.offeringKey(receipt, x.entries...), nil)
				if when == "while it is leased" {
					r.updateRules(ordered)
				}
				r.end(receipt, x.cause)
				r.updateRules(ordered)
				switch when {
				case "before a replay":
					r.restart()
					r.connect()
				case "before a snapshot":
					r.restartFromSnapshot()
				}
				if got := r.runOneByOne(); !slices.Equal(got, x.want) {
					t.Errorf("the group runs %q, want %q", got, x.want)
				}
			})
		}
	}
}

func TestAJobThatHasNotPassedItsKeyOnBlocksItInAnOrderedGroup(t *testing.T) {
	t.Parallel()
	r := newRecoveryRig(t, nil)
	receipt := r.leaseParent(protocol.GroupRules{Ordered: true})
	next := sendChild(t, "next", codec.Message{OrderKey: parentsKey, Body: []byte("next")})
	keyless := sendChild(t, "keyless", codec.Message{Body: []byte("keyless")})
	r.c.ok(protocol.OpStep, 0, r.offeringKey(receipt, next, keyless, awaitSignal("go")), nil)
	r.end(receipt, protocol.CauseSuspended)
	if got := r.runOneByOne(); !slices.Equal(got, []string{"keyless"}) {
		t.Errorf("the group runs %q, want only the child without a key", got)
	}
}

func TestThePauseOfAKeyHoldsItsChildren(t *testing.T) {
	t.Parallel()
	r := newRecoveryRig(t, nil)
	receipt := r.leaseParent(protocol.GroupRules{Fair: true})
	pause := protocol.SetKeyLimitRequest{PerSecond: protocol.UnlimitedPerKey, Group: "t", Key: parentsKey}
	r.c.ok(protocol.OpSetKeyLimit, 0, &pause, nil)
	r.c.ok(protocol.OpStep, 0, r.offeringKey(receipt, fanOut(t, "t", "a")...), nil)
	r.end(receipt, protocol.CauseSuspended)
	r.wantNoneReady("during the pause")
	var list protocol.ListStepsAnswer
	r.c.ok(protocol.OpListSteps, 0, &protocol.ListStepsRequest{Group: "t", Topic: "t"}, &list)
	if ms := list.Rows[1].Ms; ms != 0 {
		t.Errorf("the open child is listed with %d ms", ms)
	}
	r.c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{Delete: true, Group: "t", Key: parentsKey}, nil)
	if got := r.runOneByOne(); !slices.Equal(got, []string{"a", "parent"}) {
		t.Errorf("after the pause, the group runs %q", got)
	}
}

func TestAChildWithAnInheritedKeyGoesToItsQueueUnlessItHasAPlainKey(t *testing.T) {
	t.Parallel()
	r := newRecoveryRig(t, nil)
	r.c.createTopic("wide", 8)
	r.updateRules(protocol.GroupRules{MaxPerKey: 1})
	ofTenant := r.c.send("wide", codec.Message{OrderKey: parentsKey})[0].Queue
	r.commit()
	receipt := r.c.pop(popRequest(r.session, "wide", 1)).Rows[0].Receipt
	ofPlainKey := r.c.send("wide", codec.Message{Key: "order-1"})[0].Queue
	if ofPlainKey == ofTenant {
		t.Fatal("both keys have the same queue")
	}
	for i, x := range []struct {
		key  string
		want uint16
	}{{"", ofTenant}, {"", ofTenant}, {"order-1", ofPlainKey}} {
		entry := sendChild(t, fmt.Sprint(i), codec.Message{Key: x.key})
		entry.Topic = "wide"
		r.c.ok(protocol.OpStep, 0, r.offeringKey(receipt, entry), nil)
		var a protocol.ListStepsAnswer
		list := protocol.ListStepsRequest{Group: "t", Topic: "wide", Queue: ofTenant, Name: entry.Name}
		if r.c.ok(protocol.OpListSteps, 0, &list, &a); a.Rows[0].Queue != x.want {
			t.Errorf("child %d is in queue %d, want %d", i, a.Rows[0].Queue, x.want)
		}
	}
}

func TestTheChildrenOfAWorkerThatOffersNoKeyInheritNone(t *testing.T) {
	t.Parallel()
	r := newRecoveryRig(t, nil)
	receipt := r.leaseParent(protocol.GroupRules{MaxPerKey: 1})
	r.c.step(r.session, receipt, fanOut(t, "t", "a", "b")...)
	if rows := r.take(); len(rows) != 2 {
		t.Errorf("%d children start beside their parent, want 2", len(rows))
	}
}
