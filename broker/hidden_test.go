package broker

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func TestRightToAGroupRevealsNoMessageContent(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("u", "consume topic:a", "manage group:both")
	session := root.limited("both", protocol.GroupRules{MaxPerKey: 1})
	for topic, text := range map[string]string{"a": "public", "b": "secret"} {
		root.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: topic, Queues: 1}, nil)
		for i := range 3 { // a dead letter, a lease, and a blocked message
			root.send(topic, codec.Message{Key: text, OrderKey: text, UniqueKey: fmt.Sprint(i), Body: []byte(text)})
		}
		r.commit()
		p := root.pop(popRequest(session, topic, 1))
		root.change(session, protocol.ChangeEntry{
			Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseReject, Reason: text, Checkpoint: []byte(text),
		})
		root.pop(popRequest(session, topic, 1))
		root.pop(popRequest(session, topic, 1))
	}
	u := r.as("u")
	for _, x := range []struct {
		code protocol.Opcode
		body protocol.Body
		want protocol.Status
	}{
		{protocol.OpListDead, &protocol.ListDeadRequest{Group: "both", Max: 10}, protocol.OK},
		{protocol.OpListDead, &protocol.ListDeadRequest{Group: "both", Max: 10, Bodies: true}, protocol.OK},
		{protocol.OpListDead, &protocol.ListDeadRequest{Group: "both", Topic: "b", Max: 10, Bodies: true}, protocol.NotAllowed},
		{protocol.OpShowAttempts, &protocol.ShowAttemptsRequest{Group: "both", Topic: "a"}, protocol.OK},
		{protocol.OpShowAttempts, &protocol.ShowAttemptsRequest{Group: "both", Topic: "b"}, protocol.NotAllowed},
		{protocol.OpListLeases, &protocol.ListLeasesRequest{Group: "both", Max: 10}, protocol.OK},
		{protocol.OpListKeys, &protocol.NameRequest{Name: "both"}, protocol.OK},
		{protocol.OpCancel, &protocol.CancelRequest{Group: "both", Topic: "b", UniqueKey: []byte("2")}, protocol.NotAllowed},
	} {
		a := u.call(x.code, 0, x.body)
		seesOwnTopic := bytes.Contains(a.body, []byte("public"))
		if a.Status != x.want || bytes.Contains(a.body, []byte("secret")) || seesOwnTopic != (x.want == protocol.OK) {
			t.Errorf("%s %+v: %s, %q", x.code, x.body, a.Status, a.body)
		}
	}
	if rows := u.dead(protocol.ListDeadRequest{Group: "both"}); len(rows) != 2 {
		t.Errorf("%d dead letters are listed, want both", len(rows))
	}
}

func TestTopicWithOnlyHiddenGroupsKeepsItsNumbers(t *testing.T) {
	r, root := rigWithWorker(t)
	root.addUser("owner", "manage topic:jobs")
	sent := root.sendBodies("jobs", "x")[0]
	root.send("jobs", codec.Message{Delayed: true, DeliverAt: uint64(time.Hour.Milliseconds())})
	root.sendBodies("other", "y")
	session := root.register("g", "a").Session
	root.pop(popRequest(session, "jobs", 1))
	root.pop(popRequest(session, "other", 1))

	owner := r.as("owner")
	rows, _ := owner.listBacklog("", "")
	if row := rows[[2]string{"jobs", ""}]; len(rows) != 1 || row.Delayed != 1 || row.Sent != 1 {
		t.Errorf("backlog: %+v", rows)
	}
	for c, want := range map[*conn][]protocol.HiddenGroups{owner: {{Groups: 1, Topic: "jobs"}}, r.as("w"): nil, root: nil} {
		var a protocol.ListHiddenAnswer
		if c.ok(protocol.OpListHidden, 0, nil, &a); !slices.Equal(a.Topics, want) {
			t.Errorf("hidden groups: %+v, want %+v", a.Topics, want)
		}
	}
	root.setRights("owner", "manage topic:*")
	var cancelled protocol.CancelAnswer
	owner.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: sent.MessageID}, &cancelled)
	if g := cancelled.Groups; len(g) != 1 || g[0].Group == "g" || !g[0].Cancelled {
		t.Errorf("cancelled in %+v", g)
	}
}
