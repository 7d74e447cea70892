package main

import "regexp"

// numEvictable is the number of workers that a job can get evicted.
const numEvictable = 8

// The event killTwelve kills numKills workers, which each hold fixedPrefetch jobs that have not started.
const numKills, fixedPrefetch = 12, 8

// promise is what the manual says about a cell. In every cell, no finished job may run again.
type promise struct {
	slowest              speed
	minLosses, maxLosses int
	dead                 int
	maxDown              int // workers
}

func (c cell) promise() promise {
	crash := func(slowest speed) promise { return promise{slowest: slowest, minLosses: 1, maxLosses: 1} }
	switch c.Event {
	case kill:
		return crash(atOnce)
	case backlog:
		return promise{slowest: atOnce, minLosses: 2, maxLosses: 2}
	case reboot:
		return promise{slowest: afterSessionTimeout}
	case evict, evictKill:
		return promise{slowest: atOnce, maxDown: numEvictable / 2}
	case slowDeath, pause:
		switch {
		case c.Path.isDirect() && c.Worker == goWork:
			return crash(atOnce)
		case c.Event == pause && !c.Path.keepsFIN() && c.Worker == goWork: // the pause distorts the will's age
			return crash(afterSessionTimeout)
		}
		return crash(afterCloseGrace)
	case deploy, deployKill, deployTen:
		return promise{slowest: atOnce}
	case poison:
		const losses = 2 + 3 // those that make a suspect, and the limit of the profile "jobs"
		return promise{slowest: afterCloseGrace, minLosses: losses, maxLosses: losses, dead: 1}
	case probe: // the gaps are the restarts of the only worker
		return promise{slowest: afterSessionTimeout}
	case killTwelve:
		return promise{slowest: afterSessionTimeout, maxLosses: numKills * (1 + fixedPrefetch)}
	}
	return promise{slowest: stayed}
}

// difference lets some cells be worse than in a release. They must still keep their promises.
type difference struct {
	release string // a prefix of its commit
	cells   *regexp.Regexp
	reason  string
}

// namedDifferences lists the differences that the changelog names. Add none that it does not name.
var namedDifferences []difference
