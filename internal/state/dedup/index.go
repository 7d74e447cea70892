package dedup

import (
	"math/bits"
	"math/rand/v2"
)

// index is a hash table that finds the slab index of a key or a single. It uses linear hashing and grows slightly with
// each insertion, so no insertion stalls and only whole pages are allocated. A Go map would allocate as keys come and
// go.
//
// The chains are stored apart from the keys. Changing a chain therefore copies no frozen page of keys, and an
// unsuccessful search reads no key.
//
// The hash of a unique key is public, so the index salts it to prevent clients from choosing keys that share a bucket.
// The salt has no visible effect on the state.
type index struct {
	salt          [2]uint64
	buckets       [][]uint32 // pages of chain heads, by bucket
	links         [][]link   // pages of links, by slab index
	used          uint32     // number of buckets in use
	half          uint32     // highest power of two that is not above used
	count         uint32     // number of keys
	bucketsPerKey uint32     // more buckets per key make searches shorter
}

// link is the element of a chain for one key.
type link struct {
	tag  uint32 // salted hash of the key
	next uint32 // next key in the chain, or 0
}

const (
	bucketBits = 14 // log2 of the buckets in a page of 64 KiB
	linkBits   = 13 // log2 of the links in a page of 64 KiB
)

func newIndex(bucketsPerKey uint32) index {
	return index{
		salt: [2]uint64{rand.Uint64(), rand.Uint64()}, buckets: [][]uint32{make([]uint32, 1<<bucketBits)}, used: 1,
		half: 1, bucketsPerKey: bucketsPerKey,
	}
}

// tag returns the salted hash of the key h of the topic in slot.
func (x *index) tag(slot uint32, h KeyHash) uint32 {
	high, low := bits.Mul64(h[0]^x.salt[0], h[1]^x.salt[1]+uint64(slot))
	return uint32(high ^ low)
}

func (x *index) bucket(tag uint32) *uint32 {
	b := tag & (2*x.half - 1)
	if b >= x.used {
		b &= x.half - 1
	}
	return x.at(b)
}

func (x *index) at(b uint32) *uint32 { return &x.buckets[b>>bucketBits][b&(1<<bucketBits-1)] }

func (x *index) link(i uint32) *link { return &x.links[i>>linkBits][i&(1<<linkBits-1)] }

// add inserts key i into the chain for tag, and grows the table if necessary.
func (x *index) add(i, tag uint32) {
	for int(i>>linkBits) >= len(x.links) {
		x.links = append(x.links, make([]link, 1<<linkBits))
	}
	first := x.bucket(tag)
	*x.link(i) = link{tag: tag, next: *first}
	*first = i
	x.count++
	for x.used < x.bucketsPerKey*x.count {
		x.grow()
	}
}

// grow adds one bucket, and moves into it the matching keys of the bucket whose number has the same low bits.
func (x *index) grow() {
	added := x.used
	if int(added>>bucketBits) == len(x.buckets) {
		x.buckets = append(x.buckets, make([]uint32, 1<<bucketBits))
	}
	from, to := x.at(added-x.half), x.at(added)
	for *from != 0 {
		i := *from
		l := x.link(i)
		if l.tag&(2*x.half-1) != added {
			from = &l.next
			continue
		}
		*from = l.next
		l.next, *to = *to, i
	}
	if x.used++; x.used == 2*x.half {
		x.half = x.used
	}
}

// remove unlinks key i from its chain.
func (x *index) remove(i uint32) {
	l := x.link(i)
	at := x.bucket(l.tag)
	for *at != i {
		at = &x.link(*at).next
	}
	*at = l.next
	*l = link{}
	x.count--
}
