package dedup

import "github.com/leasemq/leasemq/internal/container/slab"

// list is a doubly linked list of values in one slab. Links are slab indexes, and 0 means none.
type list struct {
	head, tail uint32
}

// links is embedded in a value that can be on a list. A value is on at most one list.
type links struct {
	prev, next uint32
}

func (l *links) linked() *links { return l }

// linked is the constraint for pointers to values that embed links.
type linked[T any] interface {
	*T
	linked() *links
}

func pushBack[T any, P linked[T]](s *slab.Slab[T], l *list, i uint32) {
	e := P(s.Mut(i)).linked()
	e.prev, e.next = l.tail, 0
	if l.tail != 0 {
		P(s.Mut(l.tail)).linked().next = i
	} else {
		l.head = i
	}
	l.tail = i
}

func unlink[T any, P linked[T]](s *slab.Slab[T], l *list, i uint32) {
	e := P(s.Mut(i)).linked()
	if e.prev != 0 {
		P(s.Mut(e.prev)).linked().next = e.next
	} else {
		l.head = e.next
	}
	if e.next != 0 {
		P(s.Mut(e.next)).linked().prev = e.prev
	} else {
		l.tail = e.prev
	}
	e.prev, e.next = 0, 0
}
