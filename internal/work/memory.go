package work

import (
	"sync"
	"time"
)

// memoryGauge measures the resident memory of a process group. It counts the whole group, because the child may be only
// a launcher.
type memoryGauge struct {
	group int

	mu       sync.Mutex
	members  []int
	listedAt time.Time
}

// listMembersEvery limits how often a gauge reads the list of all processes, which takes far longer than a quick job.
const listMembersEvery = time.Second

func (g *memoryGauge) residentBytes() (total int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if time.Since(g.listedAt) >= listMembersEvery {
		g.members, g.listedAt = groupMembers(g.group), time.Now()
	}
	return residentBytes(g.members)
}
