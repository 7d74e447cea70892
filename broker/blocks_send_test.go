package broker

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/broker/internal/leader/send"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// numberedSend returns a request for the topic jobs whose messages have the sequences from first on.
func (c *conn) numberedSend(messages []codec.Message, producer, first uint64) *protocol.SendRequest {
	return &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: c.packing.number(c.r.t, messages, producer, first)}
}

func (c *conn) sendRequest(request *protocol.SendRequest) []protocol.SendResult {
	c.r.t.Helper()
	var a protocol.SendAnswer
	c.ok(protocol.OpSend, 0, request, &a)
	return a.Results
}

// sendFrom sends messages with the sequences from first on to the topic jobs.
func (c *conn) sendFrom(producer, first uint64, messages []codec.Message) []protocol.SendResult {
	c.r.t.Helper()
	return c.sendRequest(c.numberedSend(messages, producer, first))
}

func (r *rig) wantStatuses(results []protocol.SendResult, want ...protocol.Status) {
	r.t.Helper()
	var got []protocol.Status
	for _, x := range results {
		got = append(got, x.Status)
	}
	if !slices.Equal(got, want) {
		r.t.Errorf("the results are %v, want %v", got, want)
	}
}

// storedBodies returns the bodies in a queue of the topic jobs.
func (c *conn) storedBodies(queue uint16) (bodies []string) {
	c.r.t.Helper()
	c.r.commit()
	c.bodiesIn("jobs", queue, func(body string) { bodies = append(bodies, body) })
	return bodies
}

func TestFirstRequestAndSwappedBatchesStayBlocks(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.dialPacking(packing{})
	c.createTopic("jobs", 1)
	messages := compressibleMessages("job", 40, 50)
	for _, from := range []int{10, 0, 30, 20} {
		c.sendFrom(7, uint64(from+1), messages[from:][:10])
	}
	r.wantInBlocks(40, 0)
	r.want(c.storedBodies(0), bodiesOfMessages(slices.Concat(messages[10:20], messages[:10], messages[30:], messages[20:30]))...)
}

func TestResentBlockGetsTheFirstResults(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.dialPacking(packing{})
	c.createTopic("jobs", 1)
	messages := compressibleMessages("job", 60, 50)
	results := c.sendFrom(7, 1, messages[:40])
	r.wantInBlocks(40, 0)

	overlapping := c.sendFrom(7, 31, messages[30:])
	if !slices.Equal(overlapping[:10], results[30:]) {
		t.Errorf("the repeated members have the results %+v, want %+v", overlapping[:10], results[30:])
	}
	r.wantInBlocks(40, 0)
	results = append(results, overlapping[10:]...)

	r.again(func(when string) {
		for _, p := range []packing{{}, {members: 7}} {
			c = r.dialPacking(p)
			if got := c.sendFrom(7, 1, messages); !slices.Equal(got, results) {
				t.Errorf("%s: the results are %+v, want %+v", when, got, results)
			}
		}
		r.want(c.storedBodies(0), bodiesOfMessages(messages)...)
	})
}

func TestRefusedMemberLeavesItsNeighborsStored(t *testing.T) {
	t.Parallel()
	const maxBodyBytes = 1000
	for name, x := range map[string]struct {
		refused codec.Message
		status  protocol.Status
	}{
		"priority":   {prioritized("high", "refused"), protocol.Invalid},
		"shard":      {codec.Message{Key: keyOfShard("b", ""), Body: []byte("refused")}, protocol.Invalid},
		"body limit": {codec.Message{Body: make([]byte, maxBodyBytes+1)}, protocol.TooLarge},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.Limits.MaxBodyBytes = maxBodyBytes })
			c := r.dialPacking(packing{members: 3})
			c.setShards("a", twoShards...)
			c.createTopic("jobs", 1)
			others := compressibleMessages("job", 5, maxBodyBytes)
			results := c.sendFrom(7, 1, slices.Insert(slices.Clone(others), 1, x.refused))
			r.wantStatuses(results, protocol.OK, x.status, protocol.OK, protocol.OK, protocol.OK, protocol.OK)
			r.want(c.storedBodies(0), bodiesOfMessages(others)...)
			r.wantInBlocks(3, 0) // the second block
		})
	}
}

func TestProducerLimitRefusesOnlyTheBlocksOfANewProducer(t *testing.T) {
	t.Parallel()
	const known, unknown = 7, 8
	for queue, ofSameKey := range map[int32]protocol.Status{protocol.AnyQueue: protocol.OK, protocol.AnyQueueInKeyOrder: protocol.LimitExceeded} {
		t.Run(fmt.Sprint("queue ", queue), func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.Limits.Producers = 1 })
			c := r.dialPacking(packing{})
			c.createTopic("jobs", 1)
			ordered := func(keys ...string) (messages []codec.Message) {
				for _, key := range keys {
					messages = append(messages, codec.Message{OrderKey: key, Body: []byte(key)})
				}
				return messages
			}
			request := &protocol.SendRequest{Topic: "jobs", Queue: queue, Messages: slices.Concat(
				c.packing.number(t, ordered("a", "b"), known, 1),
				c.packing.number(t, ordered("b", "c"), unknown, 1),
				c.packing.number(t, ordered("a", "b", "d"), known, 3))}
			r.wantStatuses(c.sendRequest(request),
				protocol.OK, protocol.OK, protocol.LimitExceeded, protocol.LimitExceeded, protocol.OK, ofSameKey, protocol.OK)
			if ofSameKey == protocol.OK {
				r.want(c.storedBodies(0), "a", "b", "a", "b", "d")
				r.wantInBlocks(5, 0)
			} else {
				r.want(c.storedBodies(0), "a", "b", "a", "d")
				r.wantInBlocks(2, 0)
			}
		})
	}
}

func TestGroupingKeepsTheOrderOfQueuesAndResults(t *testing.T) {
	t.Parallel()
	const queues, count = 4, 100
	for groupedFor, inBlocks := range map[int]int{0: count, queues: count, 2: count, 3: 0, 2 * queues: 0} {
		t.Run(fmt.Sprint("grouped for ", groupedFor), func(t *testing.T) {
			r := newRig(t, nil)
			c := r.dialPacking(packing{queues: groupedFor})
			c.createTopic("jobs", queues)
			messages := compressibleMessages("job", count, 20)
			for i := range messages {
				messages[i].OrderKey = fmt.Sprint(i % 30)
			}
			var a protocol.SendAnswer
			c.ok(protocol.OpSend, 0, c.numberedSend(messages, 7, 1), &a)
			if len(a.Results) != count || a.KeyQueues != queues {
				t.Fatalf("the answer has %d results and names %d queues, want %d and %d", len(a.Results), a.KeyQueues, count, queues)
			}
			var want [queues][]string
			for i, x := range a.Results {
				if x.Status != protocol.OK || x.Offset != uint64(len(want[x.Queue])) {
					t.Fatalf("message %d has the result %+v, but its queue has %d earlier messages", i, x, len(want[x.Queue]))
				}
				want[x.Queue] = append(want[x.Queue], string(messages[i].Body))
			}
			for queue := range uint16(queues) {
				r.want(c.storedBodies(queue), want[queue]...)
			}
			r.wantInBlocks(inBlocks, 0)
		})
	}
}

// Messages without a key go to the queues in turn.
func TestResentGroupedRequestTakesNoTurn(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.dialPacking(packing{queues: 2})
	c.createTopic("jobs", 2)
	messages := compressibleMessages("job", 20, 20)
	for i := 1; i < len(messages); i++ {
		messages[i].Key = fmt.Sprint(i)
	}
	first := c.sendFrom(7, 1, messages)[0]
	c.sendFrom(7, 1, messages)
	if next := c.sendBodies("jobs", "next")[0]; next.Queue == first.Queue {
		t.Errorf("two messages without a key both went to queue %d", next.Queue)
	}
}

func TestReservationCoversExpandedBlocks(t *testing.T) {
	t.Parallel()
	for _, bodyBytes := range []int{0, 10, codec.MaxMemberBodyBytes} {
		for _, isOff := range []bool{false, true} {
			r := newRig(t, nil)
			r.e.node.Blocks.Off = isOff
			c := r.dialPacking(packing{})
			c.createTopic("jobs", protocol.MaxQueuesPerTopic)
			messages := make([]codec.Message, 100)
			for i := range messages { // each member needs a break
				messages[i] = codec.Message{Key: fmt.Sprint(i), Body: make([]byte, bodyBytes)}
			}
			request, before := c.numberedSend(messages, 7, 1), r.e.Log().Appended()
			reserved := send.LogBytes(c.packing.pack(request).Append(nil))
			r.wantStatuses(c.sendRequest(request), slices.Repeat([]protocol.Status{protocol.OK}, len(messages))...)
			if appended := int(r.e.Log().Appended() - before); appended > reserved {
				t.Errorf("bodies of %d bytes, stored singly %t: %d bytes were appended, but %d reserved", bodyBytes, isOff, appended, reserved)
			}
		}
	}
}

func TestBlocksThatExpandBeyondTheLogsBufferAreRefused(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.dialPacking(packing{})
	c.createTopic("jobs", 1)
	request := c.numberedSend(compressibleMessages("job", 2*r.o.RingBytes/codec.MaxMemberBodyBytes, codec.MaxMemberBodyBytes), 7, 1)
	if n := len(c.packing.pack(request).Append(nil)); n > r.o.RingBytes/4 {
		t.Fatalf("the request has %d bytes, which is too many even as blocks", n)
	}
	c.wantRefusal(protocol.OpSend, request, protocol.TooLarge, "too large for the log's buffer")
	r.want(c.storedBodies(0))
}

// An id has as many hexadecimal digits for its position as it needs, and the other digits are random.
func TestIDsOfABlockAcrossAPowerOf16NameTheirPositions(t *testing.T) {
	t.Parallel()
	const power = 1 << 16
	r := newRig(t, nil)
	c := r.dial()
	c.createTopic("jobs", 1)
	for r.e.Log().Appended() < power-600 {
		c.sendBodies("filler", strings.Repeat("x", 200))
	}
	start := r.e.Log().Appended()
	messages := compressibleMessages("job", codec.MaxBlockMembers, 20)
	results := r.dialPacking(packing{}).sendFrom(7, 1, messages)
	if first, last := positionOf(results[0]), positionOf(results[len(results)-1]); first >= power || last <= power {
		t.Fatalf("the rows lie from %d to %d", first, last)
	}
	r.again(func(when string) {
		c := r.dialPacking(packing{})
		for i, x := range results {
			if got, want := uint64(positionOf(x)), start+uint64(codec.MemberRowAt(i)); got != want {
				t.Errorf("the id of member %d names the position %d, want %d", i, got, want)
			}
			a := c.find(&protocol.FindMessageRequest{MessageID: x.MessageID})
			if a.State != protocol.MessageQueued || a.Offset != uint64(i) || a.MessageID != x.MessageID {
				t.Errorf("%s: the id of member %d leads to %+v", when, i, a)
			}
		}
		if again := c.sendFrom(7, 1, messages); !slices.Equal(again, results) {
			t.Errorf("%s: a resend gets other results", when)
		}
	})
}
