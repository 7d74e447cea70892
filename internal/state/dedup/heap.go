package dedup

// topicExpiry is an element of Table.expiry, the min-heap of topics that have keys. Topics are ordered by the expiry of
// their next key. Ties go to the lower topic id, so the top of the heap does not depend on the order of insertion.
type topicExpiry struct {
	expiresMs int64
	topic     uint32
	slot      uint32
}

func (o topicExpiry) before(p topicExpiry) bool {
	return o.expiresMs < p.expiresMs || o.expiresMs == p.expiresMs && o.topic < p.topic
}

// heapAdd adds the topic in slot, which has just received its first key, to the expiry heap.
func (t *Table) heapAdd(slot uint32) {
	k := t.topics.At(slot)
	t.expiry = append(t.expiry, topicExpiry{t.keys.At(k.next).expiresMs, k.id, slot})
	t.heapUp(len(t.expiry) - 1)
}

// heapUpdate restores the order of the expiry heap after the next key of the topic in slot has changed.
func (t *Table) heapUpdate(slot uint32) {
	k := t.topics.At(slot)
	i := int(k.heapIndex)
	if expiresMs := t.keys.At(k.next).expiresMs; expiresMs != t.expiry[i].expiresMs {
		t.expiry[i].expiresMs = expiresMs
		t.heapFix(i)
	}
}

// heapRemove removes the topic in slot from the expiry heap.
func (t *Table) heapRemove(slot uint32) {
	i, last := int(t.topics.At(slot).heapIndex), len(t.expiry)-1
	moved := t.expiry[last]
	t.expiry = t.expiry[:last]
	if i != last {
		t.expiry[i] = moved
		t.heapFix(i)
	}
}

// heapFix moves element i of the expiry heap up or down to its correct position.
func (t *Table) heapFix(i int) {
	if i > 0 && t.expiry[i].before(t.expiry[(i-1)/2]) {
		t.heapUp(i)
	} else {
		t.heapDown(i)
	}
}

func (t *Table) heapUp(i int) {
	o := t.expiry[i]
	for i > 0 {
		parent := (i - 1) / 2
		if !o.before(t.expiry[parent]) {
			break
		}
		t.heapSet(i, t.expiry[parent])
		i = parent
	}
	t.heapSet(i, o)
}

func (t *Table) heapDown(i int) {
	o := t.expiry[i]
	for {
		child := 2*i + 1
		if child >= len(t.expiry) {
			break
		}
		if child+1 < len(t.expiry) && t.expiry[child+1].before(t.expiry[child]) {
			child++
		}
		if !t.expiry[child].before(o) {
			break
		}
		t.heapSet(i, t.expiry[child])
		i = child
	}
	t.heapSet(i, o)
}

func (t *Table) heapSet(i int, o topicExpiry) {
	t.expiry[i] = o
	if t.topics.At(o.slot).heapIndex != uint32(i) {
		t.topics.Mut(o.slot).heapIndex = uint32(i)
	}
}
