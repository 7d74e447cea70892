package broker

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func bodiesOfMessages(messages []codec.Message) (bodies []string) {
	for _, m := range messages {
		bodies = append(bodies, string(m.Body))
	}
	return bodies
}

func (r *rig) wantInBlocks(stored, delivered int) {
	r.t.Helper()
	stats := &r.e.node.Stats
	if got := stats.StoredInBlocks.Load(); got != uint64(stored) {
		r.t.Errorf("%d messages were stored in blocks, want %d", got, stored)
	}
	if got := stats.DeliveredInBlocks.Load(); got != uint64(delivered) || r.receivedInBlocks != delivered {
		r.t.Errorf("%d messages were delivered in blocks and %d received so, want %d", got, r.receivedInBlocks, delivered)
	}
}

func TestPopAndPullOfAllMembersGetWholeBlocks(t *testing.T) {
	t.Parallel()
	for name, p := range map[string]packing{"Snappy": {members: 8}, "uncompressed": {uncompressed: true}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			c := r.assigned(1, protocol.GroupRules{})
			messages := compressibleMessages("job", 20, 100)
			r.sendBlocks("jobs", p, messages...)
			r.want(c.pullAll(), bodiesOfMessages(messages)...)
			r.wantInBlocks(20, 20)
			c = r.greeted()
			c.wantTaken(c.register("popping", "worker").Session, bodiesOfMessages(messages)...)
			r.wantInBlocks(20, 40)
		})
	}
}

func TestConnectionOfVersion2NeitherSendsNorReceivesBlocks(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.assigned(1, protocol.GroupRules{})
	messages := compressibleMessages("job", 20, 100)
	r.sendBlocks("jobs", packing{}, messages...)

	old := r.dialWithoutBlocks()
	old.packing = &packing{}
	results := old.send("jobs", messages[:3]...)
	if len(results) != 1 || results[0].Status != protocol.Invalid {
		t.Errorf("a block has the results %+v, want one that is INVALID", results)
	}
	r.want(old.pullAll(), bodiesOfMessages(messages)...)
	old.wantTaken(old.register("popping", "worker").Session, bodiesOfMessages(messages)...)
	r.wantInBlocks(20, 0)
}
