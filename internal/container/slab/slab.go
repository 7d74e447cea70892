// Package slab provides the memory for the broker's state. A Slab stores pointer-free values in pages of 4 KiB, and
// identifies each value by an index.
//
// Pages contain no pointers, so the garbage collector need not scan them, however many leases there are. Growing adds
// pages and never moves a value. Indexes are deterministic: the same sequence of calls returns the same indexes, and
// index 0 is never used.
//
// Every write must go through Mut. After Freeze, Mut copies each page before its first change (freeze.go), so a
// snapshot can be written from the frozen view while the state keeps changing.
//
// A Slab has no lock and is not safe for concurrent use. In the broker, the journal lock guards it. Another goroutine
// may read a frozen view without that lock.
package slab

import (
	"fmt"
	"math/bits"
	"reflect"
	"unsafe"
)

// pageBytes is the maximum size of a page. It is small because a write may have to copy a whole page while a view
// exists. Changing a thousand values on different pages then holds the journal lock for 2 to 3 ms.
const pageBytes = 4 << 10

// None is the index that refers to no value. Alloc never returns it.
const None uint32 = 0

// Slab is a growing array of T with a free list. T must not contain pointers.
type Slab[T any] struct{ store }

// store is the part of a Slab that does not depend on the type of its values. Go compiles each method of a generic type
// again in every package that can reach the type (go.dev/issue/56718), so Slab has as few as possible. That
// includes the methods that it inherits, so the unexported operations on a store are plain functions.
type store struct {
	pages []page
	size  uint32 // of a value
	shift uint32
	mask  uint32
	next  uint32   // lowest index that has never been allocated
	freed []uint32 // stack of freed indexes
	used  []uint64 // one bit per index, set if it is allocated
	live  uint32

	// The following fields implement copy-on-write (freeze.go).
	frozen bool   // this slab has a view or is one, so Mut must check before writing
	view   *store // the current view, or nil
	shared []bool // by page: the view also uses the page, so it must be copied before a change
	spare  []page // unused pages, kept for future copies
	copied int
}

// page points to the first of a page's values.
type page unsafe.Pointer

func bytesPerPage(s *store) uint32 { return s.size << s.shift }

// newPage returns zeroed memory with the alignment of any value.
func newPage(s *store) page { return page(&make([]uint64, (bytesPerPage(s)+7)/8)[0]) }

// New returns an empty slab. It panics if T contains pointers, is empty, or is larger than a page.
func New[T any]() *Slab[T] { return &Slab[T]{newStore(reflect.TypeFor[T]())} }

func newStore(t reflect.Type) store {
	size := t.Size()
	if size == 0 || size > pageBytes {
		panic(fmt.Sprintf("slab: a value of %d bytes is empty or larger than a page", size))
	}
	if hasPointers(t) {
		panic(fmt.Sprintf("slab: %v contains pointers", t))
	}
	perPage := uint32(pageBytes / size)
	shift := uint32(bits.Len32(perPage) - 1) // the largest power of two that fits
	return store{size: uint32(size), shift: shift, mask: 1<<shift - 1, next: 1, used: make([]uint64, 1)}
}

// At returns a pointer to the value at i, which must only be read.
func (s *Slab[T]) At(i uint32) *T {
	return (*T)(at(&s.store, i))
}

// Mut returns a pointer through which the value at i may be changed. The pointer is valid until the next Freeze, so
// callers must not keep it after they release the journal lock. A pointer that At returned earlier for a value on the
// same page may be stale after the call.
func (s *Slab[T]) Mut(i uint32) *T { return (*T)(mut(&s.store, i, unshare)) }

func at(s *store, i uint32) unsafe.Pointer {
	return unsafe.Add(unsafe.Pointer(s.pages[i>>s.shift]), (i&s.mask)*s.size)
}

// mut takes unshare as a parameter, because the compiler would not inline Mut with a direct call.
func mut(s *store, i uint32, unshare func(*store, uint32)) unsafe.Pointer {
	if s.frozen {
		unshare(s, i>>s.shift)
	}
	return at(s, i)
}

// Alloc allocates a zeroed value and returns its index. It reuses the most recently freed index first. The same calls
// therefore return the same indexes, so a replay numbers its state as the original run did.
func (s *store) Alloc() uint32 {
	if s.frozen && s.view == nil {
		panic("slab: cannot modify a frozen view")
	}
	s.live++
	if n := len(s.freed); n > 0 {
		i := s.freed[n-1]
		s.freed = s.freed[:n-1]
		s.used[i/64] |= 1 << (i % 64)
		return i
	}
	i := s.next
	s.next++
	for int(i>>s.shift) >= len(s.pages) { // with one value per page, index 1 needs two pages
		s.pages = append(s.pages, newPage(s))
	}
	if int(i/64) == len(s.used) {
		s.used = append(s.used, 0)
	}
	s.used[i/64] |= 1 << (i % 64)
	return i
}

// Free zeroes the value at i and makes its index available again. It panics if i is not allocated, because a double
// free would later give one value two owners and corrupt the state.
func (s *store) Free(i uint32) {
	if !s.Used(i) {
		panic(fmt.Sprintf("slab: cannot free index %d, which is not allocated", i))
	}
	s.used[i/64] &^= 1 << (i % 64)
	clear(unsafe.Slice((*byte)(mut(s, i, unshare)), s.size))
	s.freed = append(s.freed, i)
	s.live--
}

// Used reports whether index i is allocated.
func (s *store) Used(i uint32) bool {
	return i < s.next && s.used[i/64]&(1<<(i%64)) != 0
}

// Len returns the number of allocated values.
func (s *store) Len() int { return int(s.live) }

// End returns one more than the highest index that was ever allocated.
func (s *store) End() uint32 { return s.next }

// hasPointers reports whether values of type t contain anything that the garbage collector must scan.
func hasPointers(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Array:
		return t.Len() > 0 && hasPointers(t.Elem())
	case reflect.Struct:
		for i := range t.NumField() {
			if hasPointers(t.Field(i).Type) {
				return true
			}
		}
		return false
	case reflect.Chan, reflect.Func, reflect.Interface, reflect.Map, reflect.Pointer, reflect.Slice, reflect.String, reflect.UnsafePointer:
		return true
	}
	return false
}
