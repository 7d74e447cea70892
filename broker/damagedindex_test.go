package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/protocol"
)

// flipTagHash flips a bit of the tag hash in an index entry of the first topic.
func (m *mendRig) flipTagHash(offset int) {
	m.harm(indexOfFirstTopic, func(b []byte) { b[offset*consumequeue.EntryBytes+16] ^= 1 })
}

// taggedQueue is oneQueue for messages with the tag "a".
func taggedQueue(t *testing.T, n int) *mendRig {
	m := newMendRig(t, nil)
	c := m.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	req := protocol.SendRequest{Topic: "jobs"}
	for offset := range uint64(n) {
		b, err := (&codec.Message{Tag: "a", Body: []byte(bodyAt("jobs", offset))}).Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Messages = append(req.Messages, b)
	}
	c.ok(protocol.OpSend, 0, &req, nil)
	m.down()
	return m
}

func TestFlippedTagHashSkipsNoJob(t *testing.T) {
	const n = 300
	m := taggedQueue(t, n)
	m.flipTagHash(100)
	m.open()
	x := m.taker("g", "jobs")
	x.tags = []string{"a"}
	x.takeFor(20*time.Second, n)
	x.wantAllBut(n)
	if m.quiet(); m.mends.count() != 1 {
		t.Errorf("%d repairs were logged", m.mends.count())
	}
}

func TestAgeLimitKeepsAMessageWhoseIndexEntryIsLost(t *testing.T) {
	const n = 300
	m := oneQueue(t, n)
	m.zeroEntry(0)
	m.open()
	m.dial().limit("jobs", 3_600_000, 0)
	m.pass(time.Minute)
	m.e.Clean()
	m.quiet()
	x := m.taker("g", "jobs")
	x.takeFor(20*time.Second, n)
	x.wantAllBut(n)
}

func TestSizeLimitDoesNotTakeALostIndexEntryForTheOldest(t *testing.T) {
	m := newMendRig(t, nil)
	c := m.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 2}, nil)
	for _, queue := range []int32{1, 0} { // queue 0 has the newest messages
		req := protocol.SendRequest{Topic: "jobs", Queue: queue}
		for range 200 {
			req.Messages = append(req.Messages, encoded(t, string(make([]byte, 4000))))
		}
		c.ok(protocol.OpSend, 0, &req, nil)
	}
	m.down()
	m.zeroEntry(0)
	m.open()
	m.disk.hold.Lock() // delays the repair
	m.dial().limit("jobs", 0, 1_200_000)
	m.e.Clean()
	m.disk.hold.Unlock()
	m.quiet()
	m.pass(time.Minute)
	m.e.Clean()
	topics := m.e.node.State.Topics
	var begins []uint64
	for _, q := range topics.QueuesOf(topics.SlotOf(1)) {
		begins = append(begins, topics.Queue(q).Begin)
	}
	if slices.Index(begins, 0) != 0 || begins[1] == 0 {
		t.Errorf("the queues begin at %v, but only the second one has old messages", begins)
	}
}
