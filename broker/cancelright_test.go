package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func TestRightToCancelCoversOnlyItsTopicOrGroup(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("shop")
	shop := r.as("shop")
	for _, topic := range []string{"orders", "bank"} {
		root.sendBodies(topic, "binds the group")
		r.commit()
		root.pop(popRequest(root.register("billing", topic).Session, topic, 1))
	}
	const unknown = "unknown"
	for _, x := range []struct {
		rights      []string
		sentTo      string
		group, only string // of the request
		want        string // a missing right, unknown, or "" if the job is cancelled
	}{
		{rights: []string{"cancel topic:orders"}, sentTo: "orders"},
		{rights: []string{"manage topic:orders"}, sentTo: "orders"},
		{rights: []string{"cancel topic:*"}, sentTo: "orders", only: "orders"},
		{rights: []string{"cancel topic:*"}, sentTo: "bank", only: "orders", want: unknown},
		{rights: []string{"cancel topic:orders"}, sentTo: "bank", want: unknown},
		{rights: []string{"cancel topic:orders", "look *"}, sentTo: "bank", want: "cancel topic:bank"},
		{rights: []string{"cancel topic:orders", "look *"}, sentTo: "bank", group: "billing", want: "cancel topic:bank"},
		{rights: []string{"cancel topic:orders", "look group:billing"}, sentTo: "bank", group: "billing", want: unknown},
		{rights: []string{"cancel topic:orders", "look group:billing"}, sentTo: "orders", group: "billing"},
		{rights: []string{"cancel topic:orders"}, sentTo: "orders", group: "billing", want: "cancel group:billing"},
		{rights: []string{"cancel group:billing"}, sentTo: "orders", group: "billing"},
		{rights: []string{"cancel group:billing"}, sentTo: "orders", group: "billing", only: "orders"},
		{rights: []string{"cancel group:billing"}, sentTo: "orders", want: "cancel topic:*"},
		{rights: []string{"send,consume *"}, sentTo: "orders", want: "cancel topic:*"},
	} {
		root.setRights("shop", x.rights...)
		id := root.sendBodies(x.sentTo, "job")[0].MessageID
		r.commit()
		request := &protocol.CancelRequest{Group: x.group, Topic: x.only, MessageID: id}
		var a protocol.CancelAnswer
		if x.want == "" || x.want == unknown {
			if shop.ok(protocol.OpCancel, 0, request, &a); (a.State == protocol.MessageUnknown) != (x.want == unknown) {
				t.Errorf("%+v: the answer is %+v", x, a)
			}
		} else if status, why := shop.refusal(protocol.OpCancel, request); status != protocol.NotAllowed || !strings.Contains(why.Message, x.want) {
			t.Errorf("%+v: %s, %s", x, status, why.Message)
		}
		root.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: id}, &a)
		if wasOpen := a.Groups[0].Cancelled; wasOpen == (x.want == "") {
			t.Errorf("%+v: the job was still open: %t", x, wasOpen)
		}
	}

	root.setRights("shop", "cancel *")
	delayed := root.send("orders", after(time.Hour, "delayed"))[0]
	shop.recall("orders", refOf(delayed))
	for code, body := range map[protocol.Opcode]protocol.Body{
		protocol.OpDeleteGroup: &protocol.NameRequest{Name: "billing"},
		protocol.OpPurgeTopic:  &protocol.NameRequest{Name: "orders"},
		protocol.OpPeek:        &protocol.PeekRequest{Topic: "orders", Max: 1},
	} {
		if status, _ := shop.refusal(code, body); status != protocol.NotAllowed {
			t.Errorf("%s with the right to cancel: %s", code, status)
		}
	}
}

func TestRightToCancelIsNotWrittenInFormat9(t *testing.T) {
	r, _ := oldLogOnAFullDisk(t, 9)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("shop", "send topic:orders")
	status, why := root.refusal(protocol.OpPutUser, &protocol.PutUserRequest{SetRights: true, Name: "shop", Rights: rightsOf(t, "send,cancel *")})
	if status != protocol.StoreFull || !strings.Contains(why.Message, "the right to cancel") {
		t.Errorf("%s, %s", status, why.Message)
	}
}
