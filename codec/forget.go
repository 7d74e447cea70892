package codec

// Forget frees memory in the deduplication table by dropping the oldest producer sequence numbers before they expire.
type Forget struct {
	Chunks uint32 // number of chunks to drop; each holds up to 16 consecutive sequence numbers
}

func (r *Forget) Append(dst []byte) []byte { return le.AppendUint32(dst, r.Chunks) }

func (r *Forget) Decode(b []byte) error {
	f := fields{b: b}
	r.Chunks = f.u32()
	return f.end()
}
