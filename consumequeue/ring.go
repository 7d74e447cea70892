package consumequeue

// ring holds the idle blocks, and chooses which one to evict with the CLOCK algorithm: a hand moves around the ring,
// spares each block that was looked up since its last visit, and takes the first other one. The journal lock guards it.
type ring struct {
	hand   *Block
	length int
}

// maxRingSteps limits the work of one eviction. After sparing this many blocks, the hand takes the next one anyway.
const maxRingSteps = 16

// insert adds b just behind the hand, so that the hand reaches it last.
func (r *ring) insert(b *Block) {
	if r.hand == nil {
		b.prev, b.next = b, b
		r.hand = b
	} else {
		b.prev, b.next = r.hand.prev, r.hand
		b.prev.next, b.next.prev = b, b
	}
	b.inRing = true
	r.length++
}

func (r *ring) remove(b *Block) {
	if b.next == b {
		r.hand = nil
	} else {
		b.prev.next, b.next.prev = b.next, b.prev
		if r.hand == b {
			r.hand = b.next
		}
	}
	b.prev, b.next = nil, nil
	b.inRing = false
	r.length--
}

// take removes and returns the next block to evict. The ring must not be empty.
func (r *ring) take() *Block {
	for range maxRingSteps {
		if !r.hand.used || r.hand.queue.dropped.Load() {
			break
		}
		r.hand.used = false
		r.hand = r.hand.next
	}
	b := r.hand
	r.remove(b)
	return b
}
