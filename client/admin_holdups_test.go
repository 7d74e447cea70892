package client

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestHoldupsMergeInOrderAndCompareByValue(t *testing.T) {
	drain, disk, rate, keys := Holdup{Cause: "drain"}, Holdup{Cause: "disk"}, Holdup{Cause: "rate"}, Holdup{Cause: "keys"}
	merged := Holdups{}.With(drain, rate).With(drain, disk, rate, keys)
	if want := []Holdup{drain, disk, rate, keys}; !slices.Equal(merged.All(), want) {
		t.Errorf("got %v, want %v", merged.All(), want)
	}
	if merged != (Holdups{}).With(drain, disk, rate, keys) || merged == (Holdups{}).With(drain, disk, rate) {
		t.Error("lists do not compare by their contents")
	}
}

func TestHoldupsThatTheClientDoesNotKnowKeepTheirWords(t *testing.T) {
	got := holdupsOf(&protocol.ListBacklogAnswer{
		Rows:    []protocol.Backlog{{Group: "a"}, {Group: "b"}},
		Reasons: []protocol.HoldupReason{{Cause: "quota", Name: "a quota", Text: "{group} is over its quota"}},
		HeldUp:  []protocol.RowReason{{Row: 1}, {Row: 7}, {Row: 1, Reason: 7}}, // a faulty answer must not cause a panic
	})
	if want := []Holdup{{"quota", "a quota", "b is over its quota"}}; len(got) != 1 || !slices.Equal(got[1].All(), want) {
		t.Errorf("the backlog has %v, want %v in its second row", got, want)
	}
	view := jobViewOf(&protocol.WaitAnswer{
		State: protocol.JobReady, Group: "b", Holdup: protocol.WaitMemory, HoldupCause: "quota", HoldupText: "{group} is over its quota",
	})
	if view.Holdup != "quota" || view.HoldupText() != "b is over its quota" {
		t.Errorf("the job has the holdup %q: %s", view.Holdup, view.HoldupText())
	}
}
