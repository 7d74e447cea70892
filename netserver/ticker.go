package netserver

import "time"

// runTicker is the goroutine that queues ticks on the loops that watch peers, and queues deferred wakes. It sleeps
// while no loop needs either.
func (s *Server) runTicker() {
	timer := time.NewTimer(time.Hour)
	timer.Stop()
	defer timer.Stop()
	armed := paceNone
	for {
		want := s.fastestPace()
		if s.opts.Ticks == nil && want > armed {
			timer.Reset(paceInterval[want])
			armed = want
		}
		select {
		case <-s.stopTicker:
			return
		case <-s.kicked:
			s.queueDeferredWakes()
		case <-timer.C:
			armed = paceNone
			s.tick()
		case <-s.opts.Ticks:
			s.tick()
		}
	}
}

// kick makes the ticker check the loops' paces and deferred wakes.
func (s *Server) kick() {
	select {
	case s.kicked <- struct{}{}:
	default: // a kick is already pending
	}
}

func (s *Server) fastestPace() pace {
	fastest := paceNone
	for _, l := range s.allLoops() {
		fastest = max(fastest, pace(l.wanted.Load()))
	}
	return fastest
}

// tick queues a tick on each loop that needs ticks, unless it already has one queued.
func (s *Server) tick() {
	for _, l := range s.allLoops() {
		if l.wanted.Load() != int32(paceNone) && l.tickQueued.CompareAndSwap(false, true) {
			l.execute(l.entries.tick)
		}
	}
}

func (s *Server) queueDeferredWakes() {
	for _, l := range s.allLoops() {
		if l.wake.viaTicker.Swap(false) {
			l.execute(l.entries.wake)
		}
	}
}
