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
		r.e.node.FindWorkers.Add(nil, func() { <-busy })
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

func TestLookupOfClosedConnectionStopsCountingAgainstItsUser(t *testing.T) {
	r, root, shop := limited(t, nil)
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitUnderWay, Value: 1})
	other := r.as("shop")
	busy, done := make(chan struct{}), make(chan struct{})
	r.e.node.FindWorkers.Add(nil, func() { <-busy })
	other.start(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{})
	r.e.node.FindWorkers.Add(nil, func() { close(done) })
	if n := r.inspect(shop).InFlight; n != 1 {
		t.Errorf("%d requests are in flight while the lookup waits, want 1", n)
	}
	other.close()
	close(busy)
	<-done
	shop.ok(protocol.OpListTopics, 0, nil, nil)
}

func TestQueriesRefuseAnUnknownGroup(t *testing.T) {
	c, _ := newRig(t, nil).keyed(protocol.GroupRules{})
	name := &protocol.NameRequest{Name: "missing"}
	for code, request := range map[protocol.Opcode]protocol.Body{
		protocol.OpListSessions: &protocol.ListSessionsRequest{Group: "missing", Max: 1},
		protocol.OpListLeases:   &protocol.ListLeasesRequest{Group: "missing", Max: 1},
		protocol.OpListDead:     &protocol.ListDeadRequest{Group: "missing", Max: 1},
		protocol.OpListOpen:     &protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Group: "missing", Max: 1}},
		protocol.OpListBacklog:  &protocol.ListBacklogRequest{Group: "missing"},
		protocol.OpListKeys:     name,
		protocol.OpShowGroup:    name,
		protocol.OpShowRules:    name,
		protocol.OpMeasureGroup: name,
		protocol.OpShowDemand:   name,
	} {
		if got, _ := c.refused(code, 0, request); got != protocol.GroupNotFound {
			t.Errorf("%s: %s, want GROUP_NOT_FOUND", code, got)
		}
	}
}
