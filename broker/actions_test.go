package broker

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// TestActionsOfUsers: the log says who was logged in, and what was done to users, without their secrets.
func TestActionsOfUsers(t *testing.T) {
	r := newRig(t, nil)
	c := r.dialled()
	c.addUser("root")
	root := r.as("root")
	root.addUser("till", "send topic:orders*", "look *")
	root.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{SetRights: true, Name: "till"}, nil)
	r.as("till").ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{SetSecret: true, Name: "till", Secret: secretOf(t, "other")}, nil)
	root.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "till", Queues: 1}, nil)
	root.ok(protocol.OpDeleteUser, 0, &protocol.NameRequest{Name: "till"}, nil)

	var a protocol.ListActionsAnswer
	root.ok(protocol.OpListActions, 0, &protocol.ListActionsRequest{Max: 100}, &a)
	var got []string
	for i := range a.Rows {
		x := &a.Rows[i]
		got = append(got, x.User+": "+x.Action+" "+x.Details+" topic="+x.Topic)
	}
	slices.Sort(got) // all have the same time
	want := []string{
		": user add root topic=",
		`root: topic create --queues 1 topic=till`,
		`root: user add till --allow "send topic:orders*" --allow "look *" topic=`,
		"root: user delete till topic=",
		"root: user update till --allow-nothing topic=",
		"till: user passwd till topic=",
	}
	if !slices.Equal(got, want) {
		t.Errorf("%q\nwant %q", got, want)
	}
}
