package lease

// Inherit makes messages below the start of a new cursor ready, as a reset does with the copies that it keeps. offsets
// must ascend.
func (t *Table) Inherit(slot uint32, queue uint16, offsets []uint64, stampMs int64) {
	ci := t.queues[slot][queue]
	for _, offset := range offsets {
		c := t.cursors.Mut(ci)
		c.voidToken, c.knownFrom = t.Epochs.NewestToken(), c.start
		c.keptByReset++
		t.addUnseen(ci, c, offset, stampMs)
	}
}
