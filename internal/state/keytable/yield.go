package keytable

// yieldingMessages holds the requeued messages that are not ready, but do not block their ordered keys. It is derived.
type yieldingMessages struct {
	queueOf map[messagePlace]uint32
	inQueue map[uint32]uint32 // their number by key queue, without zeros
}

// SetYielding says whether a message of cursor ci, which has joined a key queue, lets the other messages of its ordered
// key start while it waits. Only a message that is requeued and not ready can yield, so the owner must end that before
// the message leaves this state. Like Count, SetYielding does not refresh the key.
func (t *Table) SetYielding(ci uint32, offset uint64, yields bool) {
	y, at := &t.yielding, messagePlace{offset, ci}
	switch l, yielded := y.queueOf[at]; {
	case yields && !yielded:
		if y.queueOf == nil {
			y.queueOf, y.inQueue = map[messagePlace]uint32{}, map[uint32]uint32{}
		}
		l = t.QueueOf(ci, offset)
		y.queueOf[at] = l
		y.inQueue[l]++
	case !yields && yielded:
		delete(y.queueOf, at)
		if y.inQueue[l]--; y.inQueue[l] == 0 {
			delete(y.inQueue, l)
		}
	}
}

// IsYielding reports what SetYielding has last said about a message.
func (t *Table) IsYielding(ci uint32, offset uint64) bool {
	_, yields := t.yielding.queueOf[messagePlace{offset, ci}]
	return yields
}
