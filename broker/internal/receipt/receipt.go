// Package receipt signs and verifies the receipts of runs, and accepts those of package lease beside them.
//
// The receipt of a run's member has the fields of a lease.Receipt in another order. The stem has those that the members
// share:
//
//	 0  u32 topic id       4  u32 group id        8  u32 subscription id
//	12  u16 queue         14  u16 version (2)    16  u64 session
//	24  u64 offset, with its low 32 bits cleared
//	32  u64 token         40  i64 grant time, in ms on the lease clock
//
// The tail has the others:
//
//	48  u32 epoch of the message id              52  u32 low bits of the offset
//	56  u64 serial of the message id             64  16 bytes signature
//
// The SipHash-128 of the stem never leaves the broker. It is the key of a second SipHash-128, over the fields of the tail,
// which is the signature. Each signature thus covers every field of its own receipt, but a run hashes its stem only once.
package receipt

import (
	"encoding/binary"

	"github.com/dchest/siphash"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

const (
	tailFieldBytes = 16
	tailOffsetMask = 1<<32 - 1
)

var le = binary.LittleEndian

// Key signs and verifies receipts of both kinds. It is safe for concurrent use.
type Key struct {
	lease.Key
	k0, k1 uint64 // for stems
}

// NewKey returns the key for a secret, which must be random.
func NewKey(secret [lease.KeyBytes]byte) Key {
	key := lease.NewKey(secret)
	derived := key.Derive("stems of receipts")
	return Key{key, le.Uint64(derived), le.Uint64(derived[8:])}
}

// Parse verifies the signature of a whole receipt, and decodes it into r. It returns false unless this key has signed b.
func (k *Key) Parse(b []byte, r *lease.Receipt) bool {
	var s Stem
	return k.ParseNext(&s, b, r)
}

// ParseNext is like Parse for the entries of an ACK, in which b may be only a tail. s carries the stem from one entry to
// the next, and must be zero for the first.
func (k *Key) ParseNext(s *Stem, b []byte, r *lease.Receipt) bool {
	switch {
	case len(b) == protocol.ReceiptTailBytes:
		return s.isSet && s.parseTail(b, r)
	case protocol.HasStem(b):
		k.readStem(s, b)
		return s.parseTail(b[protocol.ReceiptStemBytes:], r)
	}
	s.isSet = false
	return k.Key.Parse(b, r)
}

// Stem signs and verifies the tails that belong to one stem.
type Stem struct {
	shared lease.Receipt
	k0, k1 uint64
	isSet  bool
}

// ShareStem reports whether two offsets of one queue have the same stem in a grant.
func ShareStem(a, b uint64) bool { return a^b <= tailOffsetMask }

// PutFirst writes the whole receipt r to b, and prepares s for the further members of its run.
func (k *Key) PutFirst(s *Stem, b []byte, r *lease.Receipt) {
	le.PutUint32(b, r.Topic)
	le.PutUint32(b[4:], r.Group)
	le.PutUint32(b[8:], r.Sub)
	le.PutUint16(b[12:], r.Queue)
	le.PutUint16(b[protocol.ReceiptVersionAt:], protocol.RunReceiptVersion)
	le.PutUint64(b[16:], r.Session)
	le.PutUint64(b[24:], r.Offset&^tailOffsetMask)
	le.PutUint64(b[32:], r.Token)
	le.PutUint64(b[40:], uint64(r.GrantMs))
	k.readStem(s, b)
	s.PutTail(b[protocol.ReceiptStemBytes:], r.Offset, &r.ID)
}

func (k *Key) readStem(s *Stem, b []byte) {
	s.shared = lease.Receipt{
		Topic: le.Uint32(b), Group: le.Uint32(b[4:]), Sub: le.Uint32(b[8:]), Queue: le.Uint16(b[12:]),
		Session: le.Uint64(b[16:]), Offset: le.Uint64(b[24:]), Token: le.Uint64(b[32:]), GrantMs: int64(le.Uint64(b[40:])),
	}
	s.k0, s.k1 = siphash.Hash128(k.k0, k.k1, b[:protocol.ReceiptStemBytes])
	s.isSet = true
}

// PutTail writes the signed tail for a message to b. ShareStem must hold for its offset and that of the first member.
func (s *Stem) PutTail(b []byte, offset uint64, id *codec.MessageID) {
	le.PutUint64(b, uint64(le.Uint32(id[:]))|offset<<32)
	le.PutUint64(b[8:], le.Uint64(id[8:]))
	lo, hi := siphash.Hash128(s.k0, s.k1, b[:tailFieldBytes])
	le.PutUint64(b[16:], lo)
	le.PutUint64(b[24:], hi)
}

func (s *Stem) parseTail(b []byte, r *lease.Receipt) bool {
	lo, hi := siphash.Hash128(s.k0, s.k1, b[:tailFieldBytes])
	if (lo^le.Uint64(b[16:]))|(hi^le.Uint64(b[24:])) != 0 {
		return false
	}
	*r = s.shared
	r.Offset = s.shared.Offset | uint64(le.Uint32(b[4:]))
	r.ID = codec.MessageID(b)
	le.PutUint32(r.ID[4:], 0)
	return true
}
