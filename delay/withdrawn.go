package delay

// Withdrawal says how a message has ended before it was due.
type Withdrawal uint8

// The withdrawals. NotKnownWithdrawn also stands for a message that is pending, or was delivered or moved.
const (
	NotKnownWithdrawn Withdrawal = iota
	Recalled
	Replaced
)

const (
	withdrawalBits     = 2
	withdrawalsPerWord = 64 / withdrawalBits
	// maxWithdrawnChunks covers 33 million consecutive numbers with 8 MiB.
	maxWithdrawnChunks = 16 << 10
)

// withdrawals remembers the numbers that were recalled or replaced most recently. Without it, only a search of all
// pending and delivered messages can tell such a message from one that was rescheduled. No snapshot stores it.
type withdrawals struct {
	chunks map[uint64]*withdrawnChunk // by number divided by chunkNumbers
	order  []uint64                   // the keys of chunks, oldest first
}

type withdrawnChunk [chunkNumbers / withdrawalsPerWord]uint64

func (w *withdrawals) add(number uint64, how Withdrawal) {
	key, at := number/chunkNumbers, number%chunkNumbers
	c := w.chunks[key]
	if c == nil {
		if w.chunks == nil {
			w.chunks = map[uint64]*withdrawnChunk{}
		}
		if len(w.order) == maxWithdrawnChunks {
			delete(w.chunks, w.order[0])
			w.order = w.order[1:]
		}
		c = new(withdrawnChunk)
		w.chunks[key], w.order = c, append(w.order, key)
	}
	c[at/withdrawalsPerWord] |= uint64(how) << (at % withdrawalsPerWord * withdrawalBits)
}

// Withdrawn reports whether the record with a number was ended by a recall or a replacement. The table knows only the
// records that it has applied since it was loaded, and forgets the oldest of them.
func (t *Table) Withdrawn(number uint64) Withdrawal {
	c, at := t.withdrawn.chunks[number/chunkNumbers], number%chunkNumbers
	if c == nil {
		return NotKnownWithdrawn
	}
	return Withdrawal(c[at/withdrawalsPerWord] >> (at % withdrawalsPerWord * withdrawalBits) & (1<<withdrawalBits - 1))
}
