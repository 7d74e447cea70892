package codec

import "testing"

func TestRawRecordReadsTheFieldsThatPutWrites(t *testing.T) {
	for _, kind := range []Type{TypeMessage, TypeCopy} {
		h := Header{Length: 1, Type: kind, Position: 2, WallMs: 3, BornMs: 4}
		place := MessagePlace{Topic: 5, Queue: 6, Offset: 7, ID: NewMessageID(8, 9)}
		r := make(RawRecord, HeaderBytes+MessageAssignedBytes)
		h.Put(r)
		place.Put(r[HeaderBytes:])
		got := [...]any{r.Length(), r.Type(), r.Position(), r.Born(), r.Topic(), r.Queue(), r.Offset(), *r.ID()}
		want := [...]any{h.Length, h.Type, h.Position, h.Born(), place.Topic, place.Queue, place.Offset, place.ID}
		if got != want {
			t.Errorf("got %v, want %v", got, want)
		}
	}
}
