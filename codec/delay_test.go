package codec

import (
	"bytes"
	"testing"
)

func TestDelayedPlaceRoundTrip(t *testing.T) {
	r := newRand(t)
	for range 1000 {
		want := DelayedPlace{
			Topic: uint32(oddUint(r)), Queue: uint16(oddUint(r)), Kind: DelayKind(r.IntN(2)), Number: oddUint(r), TagHash: oddUint(r),
			ID: NewMessageID(uint32(oddUint(r)), oddUint(r)), DueMs: int64(oddUint(r)), Replaces: oddUint(r), From: oddUint(r),
		}
		if want.ByKey = r.IntN(2) == 0; want.ByKey {
			want.FromSize = uint32(oddUint(r))
		}
		b := bytes.Repeat([]byte{0xff}, DelayedAssignedBytes)
		want.Put(b)
		if got := ParseDelayedPlace(b); got != want {
			t.Fatalf("%+v came back as %+v", want, got)
		}
	}
}

func TestHandleNamesItsMessage(t *testing.T) {
	r := newRand(t)
	for range 1000 {
		kind, due, position := DelayKind(r.IntN(2)), r.Int64N(1<<33*1000), 64+8*r.Uint64N(1<<40)
		id := NewMessageID(r.Uint32(), position)
		h := NewDelayHandle(kind, due, id)
		if h.Kind() != kind || h.Second() != due/1000 || h.Mark() != id.Mark() || h.Mark() == NewMessageID(1, position+8).Mark() || len(h.String()) != 16 {
			t.Fatalf("kind %d, due %d, id %v: handle %v is of kind %d, second %d, mark %x", kind, due, id, h, h.Kind(), h.Second(), h.Mark())
		}
	}
}

// TestDeliveredIsTheMessage checks that consumers receive a delayed message as a MESSAGE record with its new offset,
// the time at which it was first stored, and the producer's payload.
func TestDeliveredIsTheMessage(t *testing.T) {
	r := newRand(t)
	for range 200 {
		payload := oddBytes(r, r.IntN(300))
		place := DelayedPlace{
			Topic: uint32(oddUint(r)), Queue: uint16(oddUint(r)), Number: oddUint(r), TagHash: oddUint(r),
			ID: NewMessageID(uint32(oddUint(r)), oddUint(r)), DueMs: int64(oddUint(r)),
		}
		assigned := make([]byte, DelayedAssignedBytes)
		place.Put(assigned)
		h := Header{Type: TypeDelayed, Epoch: 3, Position: oddUint(r), LeaseMs: 4, WallMs: 50}
		if r.IntN(2) == 0 { // a copy
			h.BornMs = 40
		}
		born := h.Born()
		record := append(sealed(&h, assigned, payload), "behind"...)
		offset := oddUint(r)
		skip := Delivered(record, offset)
		got, gotAssigned, gotPayload, err := ReadRecord(record[skip : len(record)-len("behind")])
		if err != nil {
			t.Fatal(err)
		}
		want := MessagePlace{Topic: place.Topic, Queue: place.Queue, Offset: offset, TagHash: place.TagHash, ID: place.ID}
		if got.Type != TypeMessage || got.Position != h.Position || got.Born() != born || got.Epoch != 3 || got.BornMs != 0 ||
			ParseMessagePlace(gotAssigned) != want || !bytes.Equal(gotPayload, payload) || skip%Align != 0 {
			t.Fatalf("%+v, %+v from %+v, %+v", got, ParseMessagePlace(gotAssigned), h, place)
		}
		if string(record[len(record)-6:]) != "behind" {
			t.Fatal("what lies behind the record was changed")
		}
	}
}

func TestRunsOfAFireComeToItsEntries(t *testing.T) {
	for _, c := range []struct {
		counts  []uint32
		entries int
		ok      bool
	}{
		{nil, 0, true}, {[]uint32{2, 1}, 3, true}, {[]uint32{0, 1}, 1, true}, {[]uint32{2}, 1, false}, {[]uint32{1}, 2, false}, {[]uint32{1<<32 - 1}, 5, false},
	} {
		f := Fire{Entries: make([]FireEntry, c.entries)}
		for _, n := range c.counts {
			f.Runs = append(f.Runs, FireRun{Count: n})
		}
		given := 0
		err := f.Each(func(_ *FireRun, entries []FireEntry) bool {
			given += len(entries)
			return true
		})
		if (err == nil) != c.ok || c.ok && given != c.entries {
			t.Errorf("runs %v of %d entries: %d given, %v", c.counts, c.entries, given, err)
		}
	}
}
