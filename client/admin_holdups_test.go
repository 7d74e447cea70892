package client

import (
	"slices"
	"strings"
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
	if view.Holdup != HoldupMemory || view.HoldupCause != "quota" || view.HoldupText() != "b is over its quota" {
		t.Errorf("the job has the holdup %q and the cause %q: %s", view.Holdup, view.HoldupCause, view.HoldupText())
	}
}

func TestAFaultyAnswerExpandsToALimitedNumberOfHoldups(t *testing.T) {
	page := protocol.ListBacklogAnswer{
		Rows: make([]protocol.Backlog, maxHoldupsPerPage+1), Reasons: make([]protocol.HoldupReason, 256),
	}
	for i := range 1000 {
		page.HeldUp = append(page.HeldUp, protocol.RowReason{Reason: uint8(i)})
	}
	if n := len(holdupsOf(&page)[0].All()); n != maxHoldupReasons {
		t.Errorf("a row with repeated reasons has %d holdups, want %d", n, maxHoldupReasons)
	}
	page.HeldUp = nil
	for row := range page.Rows {
		page.HeldUp = append(page.HeldUp, protocol.RowReason{Row: uint32(row)})
	}
	if n := len(holdupsOf(&page)); n != maxHoldupsPerPage {
		t.Errorf("%d rows have holdups, want %d", n, maxHoldupsPerPage)
	}
	if n := strings.Count(withGroup(strings.Repeat(protocol.GroupPlaceholder, 30), "X"), "X"); n != maxPlaceholders {
		t.Errorf("a text names the group %d times, want %d", n, maxPlaceholders)
	}
}
