package broker

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/dedup"
	"github.com/leasemq/leasemq/protocol"
)

// newExpiringRig returns a rig whose keys expire after a second.
func newExpiringRig(t *testing.T) *uniqueRig {
	u := &uniqueRig{rig: newRig(t, nil)}
	u.c = u.dial()
	u.c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1, UniqueKeyMs: 1000}, nil)
	return u
}

// takesKeyForDuplicate reports whether a send with the key "k" would be a duplicate, without sending.
func (u *uniqueRig) takesKeyForDuplicate() bool {
	nd := u.e.node
	nd.Lock()
	defer nd.Unlock()
	slot, _ := nd.State.Topics.Named("jobs")
	verdict, _ := nd.State.Stored.CheckKey(nd.State.Topics.At(slot).ID, dedup.Hash([]byte("k")), nd.StampMs())
	return verdict == dedup.Duplicate
}

// wantFound searches for the key "k" at once, after a record that evicts keys, and after a restart from a snapshot.
func (u *uniqueRig) wantFound(when string, want bool) {
	u.t.Helper()
	evict := func() { u.c.sendBodies("others", "x") }
	for i, prepare := range []func(){func() {}, evict, func() { u.take(); u.reopen() }} {
		prepare()
		var a protocol.FindMessageAnswer
		u.c.ok(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{Topic: "jobs", UniqueKey: []byte("k")}, &a)
		if found := a.MessageID == u.job.MessageID; found != want {
			u.t.Fatalf("%s: search %d finds the job: %t", when, i+1, found)
		}
	}
}

func TestAnExpiredKeyFindsOnlyAnUnfinishedJob(t *testing.T) {
	u := newExpiringRig(t)
	session := func() uint64 { return u.c.register("g", "worker").Session }
	for _, c := range []struct {
		name  string
		found bool
		do    func()
	}{
		{"without a group", true, func() {}},
		{"ready", true, func() { u.bind("g") }},
		{"retrying", true, func() { u.release(session(), protocol.CauseFailed) }},
		{"dead", true, func() { u.release(session(), protocol.CauseReject) }},
		{"done", false, func() { s := session(); u.c.ack(s, u.lease(s)) }},
		{"cancelled", false, u.cancel},
		{"done in one of two groups", true, func() { s := u.bind("h"); u.c.ack(s, u.lease(s)) }},
	} {
		u.free(c.name)
		c.do()
		u.advance(2 * time.Second)
		u.wantFound(c.name, c.found)
		if u.takesKeyForDuplicate() {
			t.Errorf("%s: the expired key counts as a duplicate", c.name)
		}
		u.c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	}
}

func TestAnExpiredKeyFollowsADelayedJobUntilALaterJobTakesItOver(t *testing.T) {
	u := newExpiringRig(t)
	u.bind("g")
	u.wantTaken("the first send", false, codec.Message{Delayed: true, DeliverAt: 5000})
	u.wantFound("before the expiry", true)
	u.advance(2 * time.Second)
	u.wantFound("delayed", true)
	u.advance(5 * time.Second)
	u.wantFound("ready", true)

	u.free("the second send")
	u.advance(2 * time.Second)
	u.wantFound("the second job", true)
	u.cancel()
	u.wantFound("just cancelled", true)
	u.advance(61 * time.Second)
	u.wantFound("cancelled a minute ago", false)
	if kept, _ := u.e.node.State.Stored.KeptKeys(); kept != 0 {
		t.Errorf("%d keys are still kept", kept)
	}
}

// BenchmarkSendKeyed sends messages of 128 bytes, each of which evicts one of 100,000 unique keys. The job of that key
// has finished, or is still in the backlog.
func BenchmarkSendKeyed(b *testing.B) {
	const batch, batchesPerSecond = 100, 50
	for _, jobs := range []string{"finished", "backlog"} {
		b.Run(jobs, func(b *testing.B) {
			r := newRig(b, func(o *Options) { o.Internal.Verify, o.SegmentBytes, o.RingBytes = false, 64<<20, 16<<20 })
			c := r.dial()
			c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 8, UniqueKeyMs: 20_000}, nil)
			c.register("g", "worker")
			c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: "g", Topic: "jobs"}, nil)
			payload, _ := (&codec.Message{UniqueKey: string(make([]byte, 36)), Body: make([]byte, 128)}).Append(nil)
			request := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: slices.Repeat([][]byte{payload}, batch)}
			h, body := frameOf(protocol.OpSend, request)
			if err := request.Decode(body); err != nil { // the messages now point into body
				b.Fatal(err)
			}
			for n := -30 * batch * batchesPerSecond; n < b.N; n += batch {
				if n == 0 {
					b.ResetTimer()
				}
				for i, m := range request.Messages {
					_, key := codec.Keys(m)
					binary.LittleEndian.PutUint64(key, uint64(n+i))
				}
				if c.exchange(h, body); n%(batch*batchesPerSecond) != 0 {
					continue
				}
				if r.advance(time.Second); jobs == "finished" {
					c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToLatest})
				}
			}
			if n := r.e.node.State.Stored.Keys(); n > 110_000 {
				b.Errorf("%d keys have not been evicted", n)
			}
		})
	}
}
