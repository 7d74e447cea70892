package slab

import "unsafe"

// sparePages is the maximum number of pages that a slab keeps between freezes for future copies. Copying into memory
// that was used before is several times faster than copying into memory that the operating system must first provide.
const sparePages = 1024

// Freeze returns a read-only view of the slab's current contents. Until Thaw, another goroutine may call At, Used, Len
// and End on the view while the owner keeps changing the slab. Freeze panics if a view already exists.
//
// Freeze copies the page table and one bit per value. After that, each page is copied once, on its first change.
func (s *Slab[T]) Freeze() *Slab[T] {
	v := new(Slab[T])
	freeze(&s.store, &v.store)
	return v
}

func freeze(s *store, v *store) {
	if s.frozen {
		panic("slab: Freeze was called twice without Thaw")
	}
	*v = store{
		size: s.size, shift: s.shift, mask: s.mask, next: s.next, live: s.live, frozen: true,
		pages: append([]page(nil), s.pages...), used: append([]uint64(nil), s.used...),
	}
	if cap(s.shared) < len(s.pages) {
		s.shared = make([]bool, len(s.pages))
	}
	s.shared = s.shared[:len(s.pages)]
	for i := range s.shared {
		s.shared[i] = true
	}
	s.view, s.frozen, s.copied = v, true, 0
}

// Thaw releases the view, which must no longer be in use. It does nothing if there is no view.
func (s *store) Thaw() {
	v := s.view
	if v == nil {
		return
	}
	s.view, s.frozen = nil, false
	for i, shared := range s.shared {
		if !shared && len(s.spare) < sparePages {
			s.spare = append(s.spare, v.pages[i])
		}
	}
	s.shared = s.shared[:0]
	v.pages = nil // makes any further read of the view panic
}

// Copied returns the number of pages that were copied since the latest Freeze.
func (s *store) Copied() int { return s.copied }

// unshare replaces a page with a private copy if the view also uses it. It panics if s is itself a view.
func unshare(s *store, n uint32) {
	if s.view == nil {
		panic("slab: cannot modify a frozen view")
	}
	if int(n) >= len(s.shared) || !s.shared[n] {
		return
	}
	var own page
	if last := len(s.spare) - 1; last >= 0 {
		own = s.spare[last]
		s.spare = s.spare[:last]
	} else {
		own = newPage(s)
	}
	copy(unsafe.Slice((*byte)(own), bytesPerPage(s)), unsafe.Slice((*byte)(s.pages[n]), bytesPerPage(s)))
	s.pages[n] = own
	s.shared[n] = false
	s.copied++
}
