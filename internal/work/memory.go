package work

import (
	"sync"
	"time"
)

// memoryGauge measures the resident memory of a process group. It counts the whole group, because the child may be only
// a launcher.
//
// The sum of the resident sizes is cheap to read, but counts a page once for each process that shares it. The exact
// size takes a walk through the page tables, so the gauge remembers the difference between the two.
type memoryGauge struct {
	group int

	mu           sync.Mutex
	members      []int
	listedAt     time.Time
	overcount    int64     // bytes by which the sum exceeded the exact size at the last walk
	overcountEnd time.Time // when overcount is too old, because a process may have written to shared pages
}

const (
	// listMembersEvery limits how often a gauge reads the list of all processes, which takes far longer than a quick job.
	listMembersEvery = time.Second
	// walkValidity is how many times its own duration the result of a walk is used, which bounds its share of the CPU.
	walkValidity = 20
)

// exceeds reports whether the group uses more than limit bytes, and if so, how many.
func (g *memoryGauge) exceeds(limit int64) (used int64, exceeded bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if time.Since(g.listedAt) >= listMembersEvery {
		g.members, g.listedAt = groupMembers(g.group), time.Now()
	}
	sum, now := residentBytes(g.members), time.Now()
	if sum <= limit || sum-g.overcount <= limit && now.Before(g.overcountEnd) {
		return 0, false
	}
	used = proportionalBytes(g.members)
	g.overcount, g.overcountEnd = sum-used, now.Add(walkValidity*time.Since(now))
	return used, used > limit
}
