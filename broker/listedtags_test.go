package broker

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func TestListsHaveTagsOnlyWithTheFeatureAndTheRight(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("u", "look topic:public", "manage group:g")
	root.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: slowRetries}, nil)
	s := root.register("g", "a").Session
	root.send("hidden", codec.Message{Tag: "secret", Key: "k"})
	r.commit()
	root.failOnce(s, "hidden", "busy")
	old := r.dial()
	old.hello(protocol.Features &^ protocol.FeatureListedTags)
	old.login("root", "root")

	for c, want := range map[*conn][]string{root: {"secret"}, r.as("u"): {""}, old: nil} {
		var a protocol.ListOpenAnswer
		c.ok(protocol.OpListOpen, 0, &protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Group: "g", Max: 10}}, &a)
		if len(a.Rows) != 1 || !slices.Equal(a.Tags, want) {
			t.Errorf("%d rows with the tags %q, want %q", len(a.Rows), a.Tags, want)
		}
	}
}
