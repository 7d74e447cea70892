package broker

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// A request of a few bytes holds a page of the state until its worker comes to it.
func TestListsThatWaitForAWorkerAreBounded(t *testing.T) {
	for code, request := range map[protocol.Opcode]protocol.Body{
		protocol.OpListKeys: &protocol.NameRequest{Name: "g"}, protocol.OpListBacklog: &protocol.ListBacklogRequest{},
	} {
		r := newRig(t, nil)
		c, _ := r.keyed(protocol.GroupRules{})
		busy := make(chan struct{})
		r.e.finds.add(nil, func() { <-busy })
		var ids []uint64
		for range protocol.MaxLookups + 1 {
			ids = append(ids, c.start(code, 0, request))
		}
		close(busy)
		for i, id := range ids {
			want := protocol.OK
			if i == protocol.MaxLookups {
				want = protocol.LimitExceeded
			}
			if got := c.wait(id).Status; got != want {
				t.Errorf("%s %d: %s, want %s", code, i, got, want)
			}
		}
		c.ok(code, 0, request, nil)
	}
}
