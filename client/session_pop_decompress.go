package client

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// decompressSmallBodies moves the messages of b into one new buffer, in which their blocks and small Snappy bodies are
// decompressed, and recycles the buffer of the answer. It does nothing if there is no such body. A compressed job thus
// leaves no more garbage than an uncompressed one, whereas Body would allocate in addition to the answer.
//
// The new buffer exceeds the answer by at most maxSmallBytes per message, which is 1 MiB for a full pop.
func (b *Batch) decompressSmallBodies(records *answerRecords) {
	if records.memberBytes == 0 && !slices.ContainsFunc(b.Deliveries, (*Delivery).hasSmallSnappyBody) {
		return
	}
	size := records.memberBytes
	for _, d := range b.Deliveries {
		size += len(d.Receipt) + len(d.Checkpoint) + len(d.payload)
		if d.hasSmallSnappyBody() {
			size += codec.RawBytes(d.payload) - int(d.storedBodyBytes)
		}
	}
	b.plain = slices.Grow(b.plain[:0], size)
	for _, d := range b.Deliveries {
		d.Receipt, d.Checkpoint = b.keep(d.Receipt), b.keep(d.Checkpoint)
		if !d.hasSmallSnappyBody() || !b.keepDecompressed(&d.contents) {
			d.payload = b.keep(d.payload)
		}
	}
	b.plain = records.appendMembers(b.plain)
	freeBody(b.body)
	b.body = nil
}

func (c *contents) hasSmallSnappyBody() bool {
	return c.compression == codec.S2 && codec.RawBytes(c.payload) <= maxSmallBytes
}

// keep returns a copy of part that lies in b.plain.
func (b *Batch) keep(part []byte) []byte {
	if part == nil {
		return nil
	}
	at := len(b.plain)
	b.plain = append(b.plain, part...)
	return slices.Clip(b.plain[at:])
}

// keepDecompressed replaces the payload of c with its decompressed form in b.plain. It returns false if the body is
// invalid, which Body reports later.
func (b *Batch) keepDecompressed(c *contents) bool {
	plain, err := codec.AppendDecompressed(b.plain, c.payload)
	if err != nil {
		return false
	}
	c.payload, b.plain = slices.Clip(plain[len(b.plain):]), plain
	c.compression, c.storedBodyBytes = codec.None, uint32(codec.RawBytes(c.payload))
	return true
}
