// Package radix maps queue offsets to numbers, with little memory for dense and for sparse offsets.
package radix

import (
	"fmt"

	"github.com/leasemq/leasemq/internal/container/slab"
)

// Index is a set of radix trees that map queue offsets to nonzero values, usually entry indexes. All trees take their
// 64-way nodes from one slab.
//
// A dense range of offsets costs 4.2 bytes per offset, and an isolated offset costs one node per level. Nothing is ever
// rehashed, so no insertion stalls. A tree of height h covers the offsets below 64^h. A slot value of 0 means empty at
// every level.
type Index struct {
	nodes *slab.Slab[node]
	// These fields cache the leaf that was used last, because callers tend to visit consecutive offsets. lastLeaf is 0
	// if the cache is empty.
	lastTree uint32
	lastKey  uint64
	lastLeaf uint32
}

type node struct {
	slot [64]uint32 // child nodes, or values in a leaf
	used uint32
}

// Tree is the root of one radix tree. The zero value is an empty tree. The methods of Index also take an id, which must
// be unique to the tree because it keys the leaf cache. For example, the id is a cursor's index, plus a flag bit for
// each of the cursor's additional trees.
type Tree struct {
	root   uint32
	height uint32
}

const (
	fanBits   = 6
	fanMask   = 1<<fanBits - 1
	maxHeight = 11 // 11 levels of 6 bits cover all 64-bit offsets
)

// IsEmpty reports whether t has no values.
func (t *Tree) IsEmpty() bool { return t.height == 0 }

// New returns an index without trees.
func New() Index { return Index{nodes: slab.New[node]()} }

// Freeze returns a copy for reading, which later changes do not affect. It is valid until Thaw.
func (x *Index) Freeze() Index { return Index{nodes: x.nodes.Freeze()} }

// Thaw releases the copy that Freeze returned.
func (x *Index) Thaw() { x.nodes.Thaw() }

// Nodes returns the number of nodes of all trees.
func (x *Index) Nodes() int { return x.nodes.Len() }

// covers reports whether a tree of the given height can hold offset, that is, whether offset < 64^height.
func covers(height uint32, offset uint64) bool {
	return height == maxHeight || offset>>(fanBits*height) == 0
}

// Get returns the value at offset, or 0 if there is none.
func (x *Index) Get(id uint32, t *Tree, offset uint64) uint32 {
	key := offset >> fanBits
	if x.lastLeaf != 0 && x.lastTree == id && x.lastKey == key {
		return x.nodes.At(x.lastLeaf).slot[offset&fanMask]
	}
	if t.height == 0 || !covers(t.height, offset) {
		return 0
	}
	n := t.root
	for level := t.height - 1; level > 0; level-- {
		if n = x.nodes.At(n).slot[offset>>(fanBits*level)&fanMask]; n == 0 {
			return 0
		}
	}
	x.lastTree, x.lastKey, x.lastLeaf = id, key, n
	return x.nodes.At(n).slot[offset&fanMask]
}

// Set stores the nonzero value entry at offset. It panics if the offset already has a value.
func (x *Index) Set(id uint32, t *Tree, offset uint64, entry uint32) {
	key := offset >> fanBits
	leaf := x.lastLeaf
	if leaf == 0 || x.lastTree != id || x.lastKey != key {
		leaf = x.grow(t, offset)
		x.lastTree, x.lastKey, x.lastLeaf = id, key, leaf
	}
	n := x.nodes.Mut(leaf)
	if n.slot[offset&fanMask] != 0 {
		panic("radix: two values at one offset")
	}
	n.slot[offset&fanMask] = entry
	n.used++
}

// Replace overwrites the value at offset, which must have one.
func (x *Index) Replace(id uint32, t *Tree, offset uint64, entry uint32) {
	x.Get(id, t, offset) // loads the offset's leaf into the cache
	x.nodes.Mut(x.lastLeaf).slot[offset&fanMask] = entry
}

// grow creates any missing nodes on the path to the leaf for offset, and returns that leaf.
func (x *Index) grow(t *Tree, offset uint64) uint32 {
	if t.height == 0 { // start at the required height, so that no empty node is left on the path to offset 0
		for t.height = 1; !covers(t.height, offset); {
			t.height++
		}
		t.root = x.nodes.Alloc()
	}
	for !covers(t.height, offset) {
		up := x.nodes.Alloc()
		n := x.nodes.Mut(up)
		n.slot[0], n.used = t.root, 1
		t.root = up
		t.height++
	}
	at := t.root
	for level := t.height - 1; level > 0; level-- {
		i := offset >> (fanBits * level) & fanMask
		child := x.nodes.At(at).slot[i]
		if child == 0 {
			child = x.nodes.Alloc()
			n := x.nodes.Mut(at)
			n.slot[i] = child
			n.used++
		}
		at = child
	}
	return at
}

// Remove deletes the value at offset, which must have one, and frees the nodes that become empty.
func (x *Index) Remove(id uint32, t *Tree, offset uint64) {
	if x.lastLeaf != 0 && x.lastTree == id && x.lastKey == offset>>fanBits {
		if n := x.nodes.Mut(x.lastLeaf); n.used > 1 {
			n.slot[offset&fanMask] = 0
			n.used--
			return
		}
	}
	var path [maxHeight]uint32
	at := t.root
	for level := t.height - 1; ; level-- {
		path[level] = at
		if level == 0 {
			break
		}
		at = x.nodes.At(at).slot[offset>>(fanBits*level)&fanMask]
	}
	for level := uint32(0); level < t.height; level++ {
		n := x.nodes.Mut(path[level])
		n.slot[offset>>(fanBits*level)&fanMask] = 0
		if n.used--; n.used > 0 {
			return
		}
		if path[level] == x.lastLeaf {
			x.lastLeaf = 0
		}
		x.nodes.Free(path[level])
	}
	*t = Tree{}
}

// Walk calls visit for each value of t in offset order, until visit returns false.
func (x *Index) Walk(t *Tree, visit func(offset uint64, entry uint32) bool) { x.WalkFrom(t, 0, visit) }

// WalkFrom is like Walk, but skips the offsets below from.
func (x *Index) WalkFrom(t *Tree, from uint64, visit func(offset uint64, entry uint32) bool) {
	if t.height > 0 {
		x.walkNode(t.root, t.height-1, 0, from, visit)
	}
}

// walkNode walks the subtree of node at, whose lowest offset is base. It returns false if visit stopped the walk. The
// recursion is at most maxHeight deep.
func (x *Index) walkNode(at, level uint32, base, from uint64, visit func(uint64, uint32) bool) bool {
	n := x.nodes.At(at)
	for i, child := range n.slot {
		offset := base | uint64(i)<<(fanBits*level)
		if child == 0 || offset|(1<<(fanBits*level)-1) < from {
			continue
		}
		if level == 0 {
			if !visit(offset, child) {
				return false
			}
		} else if !x.walkNode(child, level-1, offset, from, visit) {
			return false
		}
	}
	return true
}

// TakeLeaf removes the leaf with the lowest offsets, and calls visit for each of its at most 64 values. t must not be
// empty.
func (x *Index) TakeLeaf(t *Tree, visit func(entry uint32)) {
	var path, taken [maxHeight]uint32
	at := t.root
	for level := t.height - 1; level > 0; level-- {
		n := x.nodes.At(at)
		i := uint32(0)
		for n.slot[i] == 0 {
			i++
		}
		path[level], taken[level] = at, i
		at = n.slot[i]
	}
	for _, entry := range x.nodes.At(at).slot {
		if entry != 0 {
			visit(entry)
		}
	}
	x.nodes.Free(at)
	x.lastLeaf = 0
	for level := uint32(1); level < t.height; level++ {
		n := x.nodes.Mut(path[level])
		n.slot[taken[level]] = 0
		if n.used--; n.used > 0 {
			return
		}
		x.nodes.Free(path[level])
	}
	*t = Tree{}
}

// CountNodes counts the nodes of a tree, and checks each node's count of used slots.
func (x *Index) CountNodes(t *Tree) (int, error) {
	if (t.root == 0) != (t.height == 0) {
		return 0, fmt.Errorf("root %d, height %d", t.root, t.height)
	}
	if t.height == 0 {
		return 0, nil
	}
	total := 0
	var count func(at, level uint32) error
	count = func(at, level uint32) error {
		total++
		n, used := x.nodes.At(at), uint32(0)
		for _, child := range n.slot {
			if child == 0 {
				continue
			}
			used++
			if level > 0 {
				if err := count(child, level-1); err != nil {
					return err
				}
			}
		}
		if used != n.used || used == 0 {
			return fmt.Errorf("a node of level %d counts %d, has %d", level, n.used, used)
		}
		return nil
	}
	err := count(t.root, t.height-1)
	return total, err
}
