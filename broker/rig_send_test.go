package broker

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func (c *conn) send(topic string, messages ...codec.Message) []protocol.SendResult {
	c.r.t.Helper()
	req := protocol.SendRequest{Topic: topic, Queue: protocol.AnyQueue}
	for i := range messages {
		b, err := messages[i].Append(nil)
		if err != nil {
			c.r.t.Fatal(err)
		}
		req.Messages = append(req.Messages, b)
	}
	var a protocol.SendAnswer
	c.ok(protocol.OpSend, protocol.FlagCreate, &req, &a)
	return a.Results
}

func (c *conn) sendBodies(topic string, bodies ...string) []protocol.SendResult {
	c.r.t.Helper()
	var ms []codec.Message
	for _, b := range bodies {
		ms = append(ms, codec.Message{Body: []byte(b)})
	}
	return c.send(topic, ms...)
}

func encoded(t testing.TB, body string) []byte {
	m := codec.Message{Body: []byte(body)}
	b, err := m.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func keyed(key, body string) codec.Message { return codec.Message{UniqueKey: key, Body: []byte(body)} }

func tagged(tag string) codec.Message { return codec.Message{Tag: tag, Body: []byte(tag)} }

func fromProducer(producer, sequence uint64, body string) codec.Message {
	return codec.Message{ProducerID: producer, Sequence: sequence, Body: []byte(body)}
}

// after is a message that is delayed.
func after(d time.Duration, body string) codec.Message {
	return codec.Message{Body: []byte(body), Delayed: true, DeliverAt: uint64(d.Milliseconds())}
}

// replacing is a message that replaces the job of a unique key.
func replacing(key string, delay time.Duration, body string) codec.Message {
	m := after(delay, body)
	m.UniqueKey, m.Replace, m.Delayed = key, true, delay > 0
	return m
}

// wantToReplace checks that a unique key has a delayed job, and that a send replaces it.
func (c *conn) wantToReplace(topic, key string) {
	c.r.t.Helper()
	before := c.stat("delay_recalled")
	if a := c.refusedSend(topic, replacing(key, time.Hour, "")); c.stat("delay_recalled") != before+1 {
		c.r.t.Errorf("the job of %s in %s was not replaced: %+v", key, topic, a)
	}
}

// at is a message that becomes visible at a calendar time.
func at(when time.Time, body string) codec.Message {
	return codec.Message{Body: []byte(body), Delayed: true, Calendar: true, DeliverAt: uint64(when.UnixMilli())}
}

func withDeadline(m codec.Message, within time.Duration) codec.Message {
	m.Properties = []codec.Property{{Name: codec.PropertyStartWithin, Value: fmt.Sprint(within.Milliseconds())}}
	return m
}

// asking is a message that asks for leases of a length in ms.
func asking(body string, ms int) codec.Message {
	return codec.Message{Body: []byte(body), Properties: []codec.Property{{Name: codec.PropertyInvisible, Value: fmt.Sprint(ms)}}}
}

func prioritized(priority, body string) codec.Message {
	return codec.Message{Properties: []codec.Property{{Name: codec.PropertyPriority, Value: priority}}, Body: []byte(body)}
}

// sendTo sends bodies to one queue.
func (c *conn) sendTo(queue uint16, bodies ...string) {
	c.r.t.Helper()
	req := protocol.SendRequest{Topic: "jobs", Queue: int32(queue)}
	for _, b := range bodies {
		req.Messages = append(req.Messages, encoded(c.r.t, b))
	}
	c.ok(protocol.OpSend, 0, &req, nil)
	c.r.commit()
}

// sendKeys sends messages whose bodies are their keys, and a number.
func (c *conn) sendKeys(keys ...string) {
	var list []codec.Message
	for i, key := range keys {
		list = append(list, codec.Message{OrderKey: key, Body: fmt.Append(nil, key, i)})
	}
	c.send("jobs", list...)
	c.r.commit()
}

// sendLevel sends n messages whose body is their priority.
func (c *conn) sendLevel(priority string, n int) {
	c.send("jobs", slices.Repeat([]codec.Message{prioritized(priority, priority)}, n)...)
	c.r.commit()
}

// sendKeyAt sends n messages of a key whose bodies are the key and the priority, such as "a-high".
func (c *conn) sendKeyAt(key, priority string, n int) {
	m := prioritized(priority, key+"-"+priority)
	m.OrderKey = key
	c.send("jobs", slices.Repeat([]codec.Message{m}, n)...)
	c.r.commit()
}

// sendEvery sends messages with their numbers as bodies, one in each step of the clock, and gives the wall time before
// each.
func (c *conn) sendEvery(topic string, n int, step time.Duration) (at []time.Time) {
	c.r.t.Helper()
	for i := range n {
		at = append(at, c.r.clock.wall)
		c.sendBodies(topic, fmt.Sprint(i))
		c.r.advance(step)
	}
	c.r.commit()
	return at
}

// sendPair sends two jobs with one order key and one start deadline.
func (c *conn) sendPair(topic string, within time.Duration) {
	c.send(topic,
		withDeadline(codec.Message{OrderKey: "a", Body: []byte("first")}, within),
		withDeadline(codec.Message{OrderKey: "a", Body: []byte("second")}, within))
	c.r.commit()
}

// sendNumbered sends one message of a producer, and declares that the numbers up to answered will not be repeated.
func (c *conn) sendNumbered(topic string, producer, sequence, answered uint64) protocol.SendResult {
	c.r.t.Helper()
	m := fromProducer(producer, sequence, "x")
	payload, err := m.Append(nil)
	if err != nil {
		c.r.t.Fatal(err)
	}
	var a protocol.SendAnswer
	c.ok(protocol.OpSend, protocol.FlagCreate, &protocol.SendRequest{
		Topic: topic, Queue: protocol.AnyQueue, Sequence: answered, Messages: [][]byte{payload},
	}, &a)
	return a.Results[0]
}

func (c *conn) sendToStartWithinASecond() (id [16]byte) {
	deadline := []codec.Property{{Name: codec.PropertyStartWithin, Value: "1000"}}
	long := strings.Repeat("k", 255) // the longest keys put the deadline as far into the record as it can be
	return c.send("jobs", codec.Message{Tag: long, Key: long, OrderKey: long, UniqueKey: long, Properties: deadline, Body: make([]byte, 5000)})[0].MessageID
}

// startSend has a message committed, and gives the loop no wake-up.
func (r *rig) startSend(topic string, size int) {
	r.dial().start(protocol.OpSend, 0, &protocol.SendRequest{Topic: topic, Queue: protocol.AnyQueue, Messages: [][]byte{encoded(r.t, string(make([]byte, size)))}})
	for r.e.Log().Committed() < r.e.Log().Appended() {
		r.e.Log().Kick()
		runtime.Gosched()
	}
}

// refusedSend sends messages on a connection that knows REFUSAL.
func (c *conn) refusedSend(topic string, messages ...codec.Message) protocol.SendAnswer {
	c.r.t.Helper()
	c.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: 1, Features: protocol.Features}, nil)
	req := protocol.SendRequest{Topic: topic, Queue: protocol.AnyQueue}
	for i := range messages {
		b, err := messages[i].Append(nil)
		if err != nil {
			c.r.t.Fatal(err)
		}
		req.Messages = append(req.Messages, b)
	}
	var a protocol.SendAnswer
	c.ok(protocol.OpSend, protocol.FlagCreate, &req, &a)
	return a
}

func (c *conn) wantStored(what, topic string, m codec.Message) {
	c.r.t.Helper()
	if res := c.send(topic, m); res[0].Status != protocol.OK {
		c.r.t.Errorf("%s: %s", what, res[0].Status)
	}
}

// sendUntilRefused repeats a send on a full disk.
func (c *conn) sendUntilRefused(send *protocol.SendRequest) {
	for c.call(protocol.OpSend, 0, send).Status == protocol.OK {
	}
}

// sendUntilStalled repeats a send until the broker applies back-pressure. No send may be refused.
func (c *conn) sendUntilStalled(send *protocol.SendRequest) {
	body := send.Append(nil)
	for {
		c.r.next++
		h := protocol.Header{Version: protocol.Version, Opcode: protocol.OpSend, RequestID: c.r.next, BodyLen: uint32(len(body))}
		if !c.r.loop.Frame(c, h, body) {
			return
		}
		c.r.loop.Flush(c)
		if status := c.wait(h.RequestID).Status; status != protocol.OK {
			c.r.t.Fatalf("a send has the status %s while the next segment is late", status)
		}
	}
}

func refOf(res protocol.SendResult) protocol.DelayRef {
	return protocol.DelayRef{Handle: res.Handle, MessageID: res.MessageID}
}

func (c *conn) recall(topic string, refs ...protocol.DelayRef) []protocol.DelayResult {
	c.r.t.Helper()
	var a protocol.DelayAnswer
	c.ok(protocol.OpRecall, 0, &protocol.RecallRequest{Topic: topic, Entries: refs}, &a)
	return a.Results
}

func (c *conn) reschedule(topic string, ref protocol.DelayRef, d time.Duration) protocol.DelayResult {
	c.r.t.Helper()
	var a protocol.DelayAnswer
	c.ok(protocol.OpReschedule, 0, &protocol.RescheduleRequest{Topic: topic, Entries: []protocol.RescheduleEntry{
		{Handle: ref.Handle, MessageID: ref.MessageID, DeliverAt: uint64(d.Milliseconds())},
	}}, &a)
	return a.Results[0]
}
