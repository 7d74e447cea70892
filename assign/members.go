package assign

import (
	"iter"

	"github.com/tidwall/btree"
)

// Members are sessions, by id. One that comes or goes costs the same in a group of any size, and so does a copy for a
// snapshot: it shares its memory until that is changed.
type Members struct {
	set *btree.Set[uint64]
}

func newMembers() Members { return Members{new(btree.Set[uint64])} }

// Len is how many there are.
func (m Members) Len() int { return m.set.Len() }

// All gives them out.
func (m Members) All() iter.Seq[uint64] { return m.set.Scan }

func (m Members) add(session uint64)    { m.set.Insert(session) }
func (m Members) remove(session uint64) { m.set.Delete(session) }

// frozen is a copy that another goroutine may read while m changes.
func (m Members) frozen() Members { return Members{m.set.Copy()} }
