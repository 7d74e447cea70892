package broker

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// writeSteps leaves a suspended parent with a step of each kind, for a mixed directory. One of its children is done, one
// is closed and one is open. Another parent was cancelled, and its child waits in a topic without a group.
func (r *rig) writeSteps(name string) {
	c := r.dial()
	c.createTopic(name, 1)
	c.createTopic(name+"-unread", 1)
	sent := c.sendBodies(name, "parent", "cancelled")
	s := c.register(name, "w").Session
	take := func() [][]byte {
		r.commit()
		popped := c.pop(popRequest(s, name, 2))
		return receipts(&popped)
	}
	parents := take()
	c.step(s, parents[1], fanOut(r.t, name+"-unread", "orphan")...)
	c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: sent[1].MessageID}, nil)
	c.ok(protocol.OpSignal, 0, &protocol.SignalRequest{MessageID: sent[0].MessageID, Name: "ok", Value: []byte("yes")}, nil)
	c.step(s, parents[0], save("first", "kept"), protocol.StepEntry{Op: protocol.AwaitSignal, Name: "ok"},
		protocol.StepEntry{Op: protocol.StartSleep, Name: "nap"},
		protocol.StepEntry{Op: protocol.SendChild, Name: "sent", Topic: name + "-unread", Data: encoded(r.t, "sent")})
	c.step(s, parents[0], fanOut(r.t, name, "done", "closed", "open")...)
	children := take()
	c.finishWith(s, children[0], "result")
	c.change(s, protocol.ChangeEntry{Receipt: children[1], Ordinal: 1, Cause: protocol.CauseReject})
	c.step(s, parents[0], protocol.StepEntry{Op: protocol.CloseChild, Name: "g", Key: "closed", Data: []byte("why")})
	c.change(s, protocol.ChangeEntry{Receipt: parents[0], Ordinal: 1, Cause: protocol.CauseSuspended})
}

// writeFormerTopic leaves a group without workers, one of whose two topics was deleted and created again.
func (r *rig) writeFormerTopic(name string) {
	c := r.dial()
	s := c.register(name, "w").Session
	for _, topic := range []string{name + "-kept", name} {
		c.createTopic(topic, 1)
		c.pop(popRequest(s, topic, 1))
	}
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s}, nil)
	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: name}, nil)
	c.createTopic(name, 1)
}

func TestMixedDirectoryOfVersion11(t *testing.T) {
	const archive = "version11.tar.gz"
	dir := t.TempDir()
	unpack(t, archive, dir)
	wantAllRecordsOf(t, dir, 11)
	checkMixed(t, archive, 11)
	if newest := checkFormats(t, dir); newest != 11 {
		t.Errorf("the newest record has format version %d", newest)
	}
	r := newRig(t, func(o *Options) { o.Dir, o.SegmentBytes = dir, 0 })
	for _, name := range []string{"old-steps", "new-steps"} {
		var a protocol.ListStepsAnswer
		r.as("root").ok(protocol.OpListSteps, 0, &protocol.ListStepsRequest{Group: name, Topic: name, MaxValueBytes: 100}, &a)
		var got []string
		for _, x := range a.Rows {
			got = append(got, fmt.Sprintf("%s %s %s", x.Kind, x.State, x.Value))
		}
		const want = "signal done yes,run done kept,wait done ,sleep done ,send done ,gather open ,child done result,child closed why,child open "
		if strings.Join(got, ",") != want {
			t.Errorf("the parent in %s has the steps %q", name, got)
		}
	}
	for _, group := range []string{"old-former", "new-former"} {
		r.as("root").sendBodies(group, "waits")
		r.commit()
		var a protocol.ShowDemandAnswer
		if r.as("root").ok(protocol.OpShowDemand, 0, &protocol.NameRequest{Name: group}, &a); a.Handlers != 1 {
			t.Errorf("the group %s has a demand of %d, want 1", group, a.Handlers)
		}
	}
}
