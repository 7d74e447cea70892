package broker

import (
	"bytes"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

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

// blockOfJobs returns a session of the group g, and a topic whose only queue has one uncompressed block.
func (r *rig) blockOfJobs(rules protocol.GroupRules, messages []codec.Message) (c *conn, session uint64, results []protocol.SendResult) {
	r.t.Helper()
	r.keyed(rules)
	results = r.sendBlocks("jobs", packing{uncompressed: true}, messages...)
	r.wantInBlocks(len(messages), 0)
	c = r.greeted()
	return c, c.register("g", "worker").Session, results
}

// wantOnly waits for the answer to a pop, and checks that its frame has the bodies of some messages and of no others.
func (c *conn) wantOnly(request uint64, messages []codec.Message, delivered ...int) {
	c.r.t.Helper()
	a := c.wait(request)
	var want []string
	for i, m := range messages {
		isDelivered := slices.Contains(delivered, i)
		if bytes.Contains(a.asSent, m.Body) != isDelivered {
			c.r.t.Errorf("the frame has the body %q: %t, want %t", m.Body, !isDelivered, isDelivered)
		}
		if isDelivered {
			want = append(want, string(m.Body))
		}
	}
	c.r.want(c.bodiesOf(c.popped(a)), want...)
}

func TestPopOfSomeMembersCarriesNoOtherBody(t *testing.T) {
	t.Parallel()
	start := func(c *conn, session uint64, most int, tags ...string) uint64 {
		request := popRequest(session, "jobs", most)
		request.FilterTags = tags
		return c.start(protocol.OpPop, 0, request)
	}
	t.Run("small pops", func(t *testing.T) {
		messages := compressibleMessages("job", 4, 20)
		c, session, _ := newRig(t, nil).blockOfJobs(protocol.GroupRules{}, messages)
		c.wantOnly(start(c, session, 3), messages, 0, 1, 2)
		c.wantOnly(start(c, session, 3), messages, 3)
	})
	t.Run("filter", func(t *testing.T) {
		messages := compressibleMessages("job", 4, 20)
		messages[0].Tag, messages[3].Tag = "a", "a"
		c, session, _ := newRig(t, nil).blockOfJobs(protocol.GroupRules{}, messages)
		c.wantOnly(start(c, session, 10, "a"), messages, 0, 3)
	})
	t.Run("blocked key", func(t *testing.T) {
		messages := compressibleMessages("job", 4, 20)
		messages[0].OrderKey, messages[1].OrderKey = "a", "a"
		c, session, _ := newRig(t, nil).blockOfJobs(protocol.GroupRules{Ordered: true}, messages)
		c.wantOnly(start(c, session, 10), messages, 0, 2, 3)
	})
	t.Run("start deadline", func(t *testing.T) {
		r, messages := newRig(t, nil), compressibleMessages("job", 4, 20)
		messages[1] = withDeadline(messages[1], time.Second)
		c, session, _ := r.blockOfJobs(protocol.GroupRules{}, messages)
		r.advance(2 * time.Second)
		c.wantOnly(start(c, session, 10), messages, 0, 2, 3)
		r.wantInBlocks(4, 0)
	})
	t.Run("cancellation during a slow read", func(t *testing.T) {
		r, disk := newSickRig(t, nil)
		messages := compressibleMessages("job", 4, 20)
		_, session, results := r.blockOfJobs(protocol.GroupRules{InvisibleMs: 5000}, messages)
		r.leaveOnDisk()
		(&lockstep{rig: r}).loadIndex()
		reading, resumed := make(chan struct{}), make(chan struct{})
		resume := sync.OnceFunc(func() { close(resumed) })
		defer resume()
		c, operator := r.greeted(), r.greeted()
		var isFirst atomic.Bool
		disk.set(func(uint64, uint64) error {
			if isFirst.CompareAndSwap(false, true) { // the cancellation reads too
				close(reading)
				<-resumed
			}
			return nil
		})
		request := start(c, session, 10)
		<-reading
		operator.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: results[1].MessageID}, nil)
		r.advance(time.Second)
		resume()
		c.wantOnly(request, messages, 0, 2, 3)
		r.wantInBlocks(0, 0) // the counters began again with the restart
	})
}

func TestMaxBytesOfPopsAndPullsCountExpandedMembers(t *testing.T) {
	t.Parallel()
	const bodyBytes, fitting = 1000, 5
	const maxBytes = fitting*bodyBytes + bodyBytes*9/10
	r := newRig(t, nil)
	c := r.assigned(1, protocol.GroupRules{})
	messages, before := compressibleMessages("job", 30, bodyBytes), r.e.Log().Appended()
	r.sendBlocks("jobs", packing{}, messages...)
	if n := r.e.Log().Appended() - before; n > maxBytes {
		t.Fatalf("the block takes %d bytes, and would not fit even as it is stored", n)
	}

	pop := popRequest(c.register("popping", "worker").Session, "jobs", 100)
	pop.MaxBytes = maxBytes
	r.want(c.bodiesOf(c.pop(pop)), bodiesOfMessages(messages[:fitting])...)

	session := c.register("g", "reader").Session
	pull := pullOf(session, c.join(session).Own[0])
	pull.MaxBytes = maxBytes
	_, bodies := c.pulled(c.call(protocol.OpPull, 0, pull))
	r.want(bodies, bodiesOfMessages(messages[:fitting])...)
}

func TestMemberWhoseGrantACrashLostCanBeAcked(t *testing.T) {
	t.Parallel()
	for _, popped := range []int{3, 4} { // singly, and as a block
		r, messages := newRig(t, nil), compressibleMessages("job", 4, 20)
		c, session, _ := r.blockOfJobs(protocol.GroupRules{}, messages)
		c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "g", Topic: "jobs"}, nil) // it subscribes the group
		r.commit()
		beforeGrant := r.e.Log().Appended()
		held := c.takes(session, popped, bodiesOfMessages(messages[:popped])...)
		r.commit()
		r.e.Abort()
		r.cut(beforeGrant)
		r.open()

		c = r.greeted()
		if leases := c.leases(protocol.ListLeasesRequest{Group: "g", Max: 10}); len(leases) > 0 {
			t.Fatalf("the crash has kept %d leases", len(leases))
		}
		c.acksEach(session, held[1:])
		c.wantTaken(session, bodiesOfMessages(slices.Delete(messages, 1, popped))...)
	}
}

func TestGroupsWithKeysExpandEachBlockOnce(t *testing.T) {
	t.Parallel()
	const blocks, members = 20, 50
	for name, rules := range map[string]protocol.GroupRules{"ordered": {Ordered: true}, "fair": {Fair: true}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			r.keyed(rules)
			messages := compressibleMessages("job", blocks*members, 100)
			for i := range messages { // a key spans several blocks, so the group goes back and forth between all of them
				messages[i].OrderKey = fmt.Sprint(i / (3 * members / 2))
			}
			r.sendBlocks("jobs", packing{members: members}, messages...)
			c := r.greeted()
			session := c.register("g", "worker").Session
			for done := 0; done < len(messages); {
				_, held := c.take(session, 7)
				if done += len(held); len(held) == 0 {
					t.Fatalf("the group gets only %d messages", done)
				}
				c.ack(session, held...)
			}
			if got := r.e.node.Messages.ExpandedBlocks(); got != blocks {
				t.Errorf("%d blocks were expanded %d times", blocks, got)
			}
		})
	}
}
