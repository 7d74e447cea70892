package codec

// WallClock relates the machine's clocks to the delay clock, which timestamps records and is never adjusted. A broker
// that starts uses it to compute how much time has passed since the newest record. A snapshot has the newest WallClock
// record as a row.
//
//wire:record
type WallClock struct {
	AheadMs int64    // the wall clock minus the delay clock
	Boot    [16]byte // the machine's boot id, or zero if unknown
	BootMs  int64    // the time since that boot, including suspension, minus the delay clock
}

// AddWallMs adds ms to WallMs and, if it is set, to BornMs in the header of a message record, and adjusts the checksum.
// It neither reads nor changes the rest of the record, so a damaged record still fails its check.
func AddWallMs(record []byte, ms int64) {
	var before, after [HeaderBytes]byte
	copy(before[:], record)
	h := ParseHeader(record)
	h.WallMs += ms
	if h.BornMs != 0 {
		h.BornMs += ms
	}
	h.Put(after[:])
	for i := range before {
		before[i] ^= after[i]
	}
	// The checksum covers the header last, and a CRC is linear. The checksums of the two records therefore differ by
	// the CRC of the XOR of their headers, computed with a zero initial register.
	h.CRC ^= ^Checksum(^uint32(0), before[:])
	h.Put(record)
}
