package replica

import "time"

// skewWindow is how long reports must arrive without a gap before they can show that a clock is behind.
const skewWindow = 5 * time.Second

// skewEstimate tells by how much a member's wall clock is ahead of a clock of this node.
//
// The time in transit makes a clock seem behind, but never ahead. After a freeze or a partition, many old reports
// arrive at once. The estimate is therefore the largest sample of a window in which reports have arrived regularly.
type skewEstimate struct {
	ahead time.Duration

	windowBegan, lastSample time.Time
	windowMax               time.Duration
}

// add takes the difference between the time in a report and this node's clock at the arrival of that report.
func (e *skewEstimate) add(sample time.Duration, now time.Time) {
	if now.Sub(e.lastSample) > reportLifetime {
		e.windowBegan, e.windowMax = now, sample
	}
	e.lastSample, e.windowMax, e.ahead = now, max(e.windowMax, sample), max(e.ahead, sample)
	if now.Sub(e.windowBegan) >= skewWindow {
		e.ahead, e.windowBegan, e.windowMax = e.windowMax, now, sample
	}
}
