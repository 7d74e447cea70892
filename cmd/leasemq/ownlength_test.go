package main

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
)

// TestSendInvisible: each message has leases of the length that its line names, or else the command, and lease list and
// message show tell what is left of them. What pop has printed asks for the same when it is sent again.
func TestSendInvisible(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "orders", "--queues", "1")
		at(t, b, `{"body":"a","invisible":"2h"}`+"\n"+`{"body":"b"}`, "send", "--topic", "orders", "--format", "jsonl", "--invisible", "10m")
		at(t, b, "c", "send", "--topic", "orders")
		printed := at(t, b, "", "pop", "--topic", "orders", "--group", "copier", "--max", "1", "-o", "json").stdout
		at(t, b, printed, "send", "--topic", "orders", "--format", "jsonl")

		s, err := dial(t, b).Register(t.Context(), "billing", client.RegisterOptions{Create: true})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Pop(t.Context(), client.PopOptions{Topic: "orders", Max: 4}); err != nil {
			t.Fatal(err)
		}
		var leases []leaseLine
		if err := json.Unmarshal([]byte(at(t, b, "", "lease", "list", "--group", "billing", "-o", "json").stdout), &leases); err != nil {
			t.Fatal(err)
		}
		longest := []float64{7200, 600, 30, 7200} // seconds
		if len(leases) != len(longest) {
			t.Fatalf("%d leases", len(leases))
		}
		for i, l := range leases {
			if l.LeftS > longest[i] || l.LeftS < longest[i]/2 {
				t.Errorf("the lease of message %d ends in %v s, not in %v", i, l.LeftS, longest[i])
			}
		}
		if shown := at(t, b, "", "message", "show", leases[0].ID).stdout; !strings.Contains(shown, "  2h0m0s  ") && !strings.Contains(shown, "  1h59m") {
			t.Errorf("message show does not tell how long the lease lasts:\n%s", shown)
		}
	})
}
