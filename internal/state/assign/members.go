package assign

import (
	"iter"

	"github.com/tidwall/btree"
)

// Members is an ordered set of session ids. It is a copy-on-write B-tree, so adding or removing a member stays cheap in
// a large group, and a copy for a snapshot takes constant time.
type Members struct {
	set idSet
}

// idSet is a *btree.Set[uint64]. The interface spares all importers the compilation of that type (go.dev/issue/56718).
type idSet interface {
	Len() int
	Scan(yield func(uint64) bool)
	Insert(uint64)
	Delete(uint64)
}

func newMembers() Members { return Members{new(btree.Set[uint64])} }

// Len returns the number of members.
func (m Members) Len() int { return m.set.Len() }

// All yields the session ids in ascending order.
func (m Members) All() iter.Seq[uint64] { return m.set.Scan }

func (m Members) add(session uint64)    { m.set.Insert(session) }
func (m Members) remove(session uint64) { m.set.Delete(session) }

// frozen returns a copy that another goroutine may read while m changes.
func (m Members) frozen() Members { return Members{m.set.(*btree.Set[uint64]).Copy()} }
