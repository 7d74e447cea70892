package consumequeue

// queueList lists the queues that have an open tail, least recently appended first. The order has the resolution of
// Index.clockMs, so a busy queue moves a few times per second instead of on every append. The journal lock guards it.
type queueList struct {
	first, last *Queue
	length      int
}

func (l *queueList) append(q *Queue) {
	q.prev, q.next = l.last, nil
	if l.last != nil {
		l.last.next = q
	} else {
		l.first = q
	}
	l.last = q
	l.length++
}

func (l *queueList) remove(q *Queue) {
	if q.prev != nil {
		q.prev.next = q.next
	} else {
		l.first = q.next
	}
	if q.next != nil {
		q.next.prev = q.prev
	} else {
		l.last = q.prev
	}
	q.prev, q.next = nil, nil
	l.length--
}
