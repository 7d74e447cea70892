package lease

import (
	"github.com/leasemq/leasemq/internal/container/rowmap"
	"github.com/leasemq/leasemq/internal/container/slab"
)

// rowMap is a rowmap.Map. Its key is usually a cursor and an offset.
type rowMap[T any, P rowmap.Row[T]] struct {
	byKey rowmap.Map[T, P]
	rows  *slab.Slab[T]
}

func newRowMap[T any, P rowmap.Row[T]]() rowMap[T, P] {
	m := rowmap.New[T, P]()
	return rowMap[T, P]{m, m.Rows}
}

func (s *rowMap[T, P]) find(cursor uint32, offset uint64) uint32 { return s.byKey.Find(cursor, offset) }
func (s *rowMap[T, P]) add(v T) uint32                           { return s.byKey.Add(v) }
func (s *rowMap[T, P]) remove(i uint32)                          { s.byKey.Remove(i) }
