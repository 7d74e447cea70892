package stats

// failureCount counts the failed attempts of a group, in total and in each second of the last minute.
type failureCount struct {
	Total    uint64
	newestS  int64      // the newest second that bySecond covers, on the lease clock
	bySecond [60]uint32 // indexed by the second modulo the length
}

// advance forgets the seconds that are more than a minute old.
func (c *failureCount) advance(nowMs int64) {
	const n = int64(len(c.bySecond))
	nowS := nowMs / 1000
	for s := max(c.newestS, nowS-n) + 1; s <= nowS; s++ {
		c.bySecond[s%n] = 0
	}
	c.newestS = max(c.newestS, nowS)
}

// Add counts a failed attempt.
func (c *failureCount) Add(nowMs int64) {
	c.advance(nowMs)
	c.Total++
	c.bySecond[c.newestS%int64(len(c.bySecond))]++
}

// LastMinute returns the number of failed attempts in the last 60 seconds.
func (c *failureCount) LastMinute(nowMs int64) (sum uint64) {
	c.advance(nowMs)
	for _, n := range c.bySecond {
		sum += uint64(n)
	}
	return sum
}
