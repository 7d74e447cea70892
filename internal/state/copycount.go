package state

import "fmt"

// copyCount counts the copied messages of one queue, so that listing the topics need not visit every copy.
type copyCount struct {
	belowBegin uint64
	// inQueue holds the offsets of the others. Retention copies a message shortly before it advances the beginning of
	// the queue past it.
	inQueue map[uint64]struct{}
}

// CopiesBelowBegin returns the number of a queue's messages that are stored only as copies.
func (t *Topics) CopiesBelowBegin(queueSlot uint32) uint64 { return t.copyCounts[queueSlot].belowBegin }

// CopiesInQueue returns the number of messages that have a copy and are still in their queue.
func (t *Topics) CopiesInQueue(queueSlot uint32) int { return len(t.copyCounts[queueSlot].inQueue) }

// countCopy adds a message that has been copied for the first time.
func (t *Topics) countCopy(key copyKey) {
	c := t.copyCounts[key.queue]
	switch {
	case key.offset < t.queues.At(key.queue).Begin:
		c.belowBegin++
	case c.inQueue == nil:
		c.inQueue = map[uint64]struct{}{key.offset: {}}
	default:
		c.inQueue[key.offset] = struct{}{}
	}
	t.copyCounts[key.queue] = c
}

// uncountCopy removes a message whose copy is forgotten.
func (t *Topics) uncountCopy(key copyKey) {
	c := t.copyCounts[key.queue]
	if _, ok := c.inQueue[key.offset]; ok {
		delete(c.inQueue, key.offset)
	} else {
		c.belowBegin--
	}
	t.setCopyCount(key.queue, c)
}

// recountCopies must be called after the beginning of a queue has advanced.
func (t *Topics) recountCopies(queueSlot uint32) {
	c, begin := t.copyCounts[queueSlot], t.queues.At(queueSlot).Begin
	for offset := range c.inQueue {
		if offset < begin {
			delete(c.inQueue, offset)
			c.belowBegin++
		}
	}
	t.setCopyCount(queueSlot, c)
}

// setCopyCount stores c, and frees the memory that it does not need.
func (t *Topics) setCopyCount(queueSlot uint32, c copyCount) {
	if len(c.inQueue) == 0 {
		c.inQueue = nil
	}
	if t.copyCounts[queueSlot] = c; c.inQueue == nil && c.belowBegin == 0 {
		delete(t.copyCounts, queueSlot)
	}
}

// auditCopyCounts compares the counts with the copies.
func (t *Topics) auditCopyCounts() error {
	below, counted := map[uint32]uint64{}, 0
	for key := range t.copyOf {
		if key.offset < t.queues.At(key.queue).Begin {
			below[key.queue]++
		}
	}
	for q, c := range t.copyCounts {
		if c.belowBegin != below[q] {
			return fmt.Errorf("queue slot %d has %d copies below its beginning, but %d are counted", q, below[q], c.belowBegin)
		}
		counted += int(c.belowBegin) + len(c.inQueue)
	}
	if counted != len(t.copyOf) {
		return fmt.Errorf("there are %d copies, but %d are counted", len(t.copyOf), counted)
	}
	return nil
}
