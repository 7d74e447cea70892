package broker

import (
	"bytes"
	"math"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// TestARecordInsideABodyIsNoMessage: a sender of one topic puts a DELAYED record with the number of another topic's message into a body, and names it in
// RECALL and RESCHEDULE. The other message stays as it is; and so does the broker, whatever else the record says.
func TestARecordInsideABodyIsNoMessage(t *testing.T) {
	for what, forge := range map[string]func(*codec.DelayedPlace){
		"as it could be":          func(*codec.DelayedPlace) {},
		"of a kind that is none":  func(p *codec.DelayedPlace) { p.Kind = 3 },
		"due before all time":     func(p *codec.DelayedPlace) { p.DueMs = math.MinInt64 },
		"due at the end of time":  func(p *codec.DelayedPlace) { p.DueMs = math.MaxInt64 },
		"of a topic that is none": func(p *codec.DelayedPlace) { p.Topic = 99 },
	} {
		t.Run(what, func(t *testing.T) { recordInsideABody(t, forge) })
	}
}

func recordInsideABody(t *testing.T, forge func(*codec.DelayedPlace)) {
	r := newRig(t, nil)
	c := r.dial()
	victim := c.send("victim", after(time.Hour, "precious"))[0]
	own := c.send("jobs", after(2*time.Hour, "mine"))[0]
	r.commit()
	theirs := r.placeOf(codec.MessageID(victim.MessageID))
	mine := r.placeOf(codec.MessageID(own.MessageID))

	// Where a body begins in its record, of which the place is known beforehand.
	marker := bytes.Repeat([]byte("marker--"), 64)
	probe := codec.MessageID(c.send("jobs", codec.Message{Body: marker})[0].MessageID)
	_, position := probe.Birth()
	raw := make([]byte, 1024)
	if err := r.e.node.Log.ReadAt(raw[:r.e.node.Log.Appended()-position], position); err != nil {
		t.Fatal(err)
	}
	begin := uint64(bytes.Index(raw, marker))
	pad := -begin % codec.Align
	next := r.e.node.Log.Appended()

	epoch, _ := probe.Birth()
	place := mine
	place.Number, place.ID = theirs.Number, codec.NewMessageID(epoch, next+begin+pad)
	forge(&place)
	forged := make([]byte, codec.HeaderBytes+codec.DelayedAssignedBytes+16)
	place.Put(forged[codec.HeaderBytes:])
	h := codec.Header{Type: codec.TypeDelayed, Epoch: epoch, Position: next + begin + pad, WallMs: r.clock.wall.UnixMilli()}
	codec.Seal(forged, &h, codec.DelayedAssignedBytes, codec.Checksum(0, forged[codec.HeaderBytes+codec.DelayedAssignedBytes:]))
	body := append(make([]byte, pad), forged...)
	sent := codec.MessageID(c.send("jobs", codec.Message{Body: append(body, make([]byte, len(marker)-len(body))...)})[0].MessageID)
	r.commit()
	if _, at := sent.Birth(); at != next {
		t.Fatalf("the message lies at %d, not at %d", at, next)
	}
	if at := r.placeOf(place.ID); at != place {
		t.Fatalf("the record in the body is not what was meant: %+v", at)
	}

	ref := protocol.DelayRef{Handle: uint64(place.Handle()), MessageID: place.ID}
	if res := c.recall("jobs", ref)[0]; res.Status == protocol.OK {
		t.Errorf("RECALL: %+v", res)
	}
	var a protocol.DelayAnswer
	c.ok(protocol.OpReschedule, 0, &protocol.RescheduleRequest{Topic: "jobs", Entries: []protocol.RescheduleEntry{{Handle: ref.Handle, MessageID: ref.MessageID, DeliverAt: 1}}}, &a)
	if res := a.Results[0]; res.Status == protocol.OK {
		t.Errorf("RESCHEDULE: %+v", res)
	}
	if err := r.e.Err(); err != nil {
		t.Fatal(err)
	}
	r.restart()
	c = r.dial()
	r.clock.addMono(time.Hour)
	r.advance(time.Second)
	r.want(c.bodies("victim"), "precious")
}

// placeOf is what the log says of a delayed message where its id says that it was stored.
func (r *rig) placeOf(id codec.MessageID) codec.DelayedPlace {
	r.t.Helper()
	_, position := id.Birth()
	var raw [codec.HeaderBytes + codec.DelayedAssignedBytes]byte
	if err := r.e.node.Log.ReadAt(raw[:], position); err != nil {
		r.t.Fatal(err)
	}
	return codec.ParseDelayedPlace(raw[codec.HeaderBytes:])
}
