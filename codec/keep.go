package codec

// TypeKeep makes a subscription track undelivered messages individually, so that retention can delete the old part of
// their queue. It needs format version 3.
const TypeKeep Type = 38

// Keep advances cursors over the messages of its runs. Messages of kind RunNew become ready, as if they had been
// released unseen. RunSkipped and RunKnown mean the same as in a Grant. No other kinds are allowed.
type Keep struct {
	Sub  uint32
	Runs []GrantRun
}

func (r *Keep) Append(dst []byte) []byte { return appendGrantRuns(le.AppendUint32(dst, r.Sub), r.Runs) }

func (r *Keep) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub = f.u32()
	r.Runs = f.grantRuns(r.Runs)
	return f.end()
}

// GrantRunBytes is the encoded size of a GrantRun.
const GrantRunBytes = 15

func appendGrantRuns(dst []byte, runs []GrantRun) []byte {
	dst = le.AppendUint32(dst, uint32(len(runs)))
	for i := range runs {
		run := &runs[i]
		dst = le.AppendUint16(dst, run.Queue)
		dst = append(dst, byte(run.Kind))
		dst = le.AppendUint32(dst, run.Count)
		dst = le.AppendUint64(dst, run.Offset)
	}
	return dst
}

func (f *fields) grantRuns(runs []GrantRun) []GrantRun {
	runs = runs[:0]
	for n := f.count(GrantRunBytes); n > 0; n-- {
		runs = append(runs, GrantRun{Queue: f.u16(), Kind: RunKind(f.u8()), Count: f.u32(), Offset: f.u64()})
	}
	return runs
}
