package netserver

// inbound buffers a connection's unparsed input: a partial frame, or frames that had to wait. It may be used only on
// the connection's loop. The zero value is empty and holds no memory.
//
// Invariants:
//
//  1. A slice that bytes has returned stays unchanged until compact or release, because the frames of a batch point
//     into it until their Flush. add either appends after it, or moves to a new array and leaves the old one to the
//     garbage collector.
//  2. Memory is allocated only for bytes that have arrived, never for the length that a header announces.
type inbound struct {
	buf   []byte
	start int // index of the first unparsed byte in buf
}

func (in *inbound) len() int      { return len(in.buf) - in.start }
func (in *inbound) bytes() []byte { return in.buf[in.start:] }

// skip marks the first n bytes as parsed.
func (in *inbound) skip(n int) { in.start += n }

// add appends b to the buffer.
func (in *inbound) add(b []byte, pool *bufpool) {
	if need := len(in.buf) + len(b); need > cap(in.buf) {
		grown := pool.get(max(in.len()+len(b), 2*in.len()))
		grown = append(grown, in.bytes()...)
		in.buf, in.start = grown, 0
	}
	in.buf = append(in.buf, b...)
}

// fill moves bytes from the front of b into the buffer until it holds n bytes or b is empty. It returns the rest of b.
func (in *inbound) fill(n int, b []byte, pool *bufpool) []byte {
	if k := min(n-in.len(), len(b)); k > 0 {
		in.add(b[:k], pool)
		b = b[k:]
	}
	return b
}

// compact frees the space of parsed bytes. It releases an empty buffer. Otherwise it moves the unparsed bytes to the
// front, but only if at least half is parsed, so that parsing one frame at a time does not copy the rest each time.
func (in *inbound) compact(pool *bufpool) {
	switch {
	case in.len() == 0:
		in.release(pool)
	case in.start >= in.len():
		in.buf = in.buf[:copy(in.buf, in.bytes())]
		in.start = 0
	}
}

// release discards the contents and returns the buffer to the pool.
func (in *inbound) release(pool *bufpool) {
	if in.buf != nil {
		pool.put(in.buf)
	}
	*in = inbound{}
}
