package client

// PauseConsumer stops or resumes the pops of a consumer's Run. A paused consumer keeps its session and its running
// handlers. It releases its prefetched messages as unseen, and likewise those of a pop that was already waiting.
func (clientInternals) PauseConsumer(k *Consumer, isPaused bool) {
	k.isPaused.Store(isPaused)
	s := k.session.Load()
	if s == nil {
		return
	}
	if r := s.run.Load(); r != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		if k.isPaused.Load() {
			r.releaseUnseen(0, len(r.buffer))
		}
		r.signalRoom()
	}
}
