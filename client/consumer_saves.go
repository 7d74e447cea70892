package client

// A save is a checkpoint or a change of steps. Its handler waits for the flush, whereas no handler waits for an ack. An
// ack that is sent on its own starts a flush, and a save that follows waits for that flush and then for its own. Each
// save therefore carries the queued acks in its write, and acks wait a moment for the next save.

// savesCarryAcks reports whether the run sends its queued acks together with each save. Where commits are quick, the
// additional requests would cost more than the flushes. The caller holds r.mu.
func (r *consumerRun) savesCarryAcks() bool {
	return r.pace.hasSaves && r.pace.roundTrip >= gatherOutcomesFor && !r.acks.closed
}

// expectsSave reports whether a handler may soon make a save that would carry the queued acks. The caller holds r.mu.
func (r *consumerRun) expectsSave() bool {
	return r.savesCarryAcks() && r.numBusyWorkers+len(r.buffer) > 0 &&
		r.session != nil && r.session.maxInFlight/prefetchShare >= fullRequest // otherwise a pop may need the acks
}

// beginAcksForSave submits the queued acks of s for the write of a save of d, and reports whether there were any. The
// caller must then wake the link's writer, in case the save cannot be sent.
func (d *Delivery) beginAcksForSave(s *Session) bool {
	r := d.run
	if r == nil {
		return false
	}
	r.mu.Lock()
	r.pace.hasSaves = true
	carriesAcks := r.savesCarryAcks() && len(r.acks.queue) > 0
	if carriesAcks { // the run may stop without waiting for this handler, but must wait for the acks
		r.settlers.Add(1)
		defer r.settlers.Done()
	}
	r.mu.Unlock()
	return carriesAcks && r.beginAcks(s)
}
