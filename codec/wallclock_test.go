package codec

import "testing"

// AddWallMs produces the record that Seal would produce with the shifted times. A damaged record stays damaged.
func TestAddWallMs(t *testing.T) {
	r := newRand(t)
	for range 500 {
		h := randomHeader(r)
		h.WallMs, h.BornMs = int64(r.Uint64N(1<<50)), int64(r.Uint64N(2)*r.Uint64N(1<<50))
		assigned, payload := oddBytes(r, h.Type.AssignedBytes()), oddBytes(r, r.IntN(100))
		assigned = append(assigned, make([]byte, h.Type.AssignedBytes()-len(assigned))...)
		got := sealed(&h, assigned, payload)
		by := int64(r.Uint64N(1<<40)) - 1<<39
		h.WallMs += by
		if h.BornMs != 0 {
			h.BornMs += by
		}
		want := sealed(&h, assigned, payload)
		AddWallMs(got, by)
		if string(got) != string(want) {
			t.Fatalf("by %d: got\n%x, want\n%x", by, got, want)
		}
		got[r.IntN(len(got))] ^= 1
		AddWallMs(got, -by)
		if _, _, _, err := ReadRecord(got); err == nil {
			t.Fatal("a damaged record became valid")
		}
	}
}
