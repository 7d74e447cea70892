package client

// These warnings tell the user of a worker that its jobs are less safe than the defaults promise.
const (
	noWillWarning = "the worker has no will, so a crash moves its jobs only after the close grace, " +
		"and a connection that is lost for that long can repeat them"
	lostWillWarning = "the worker has lost its will and cannot replace it yet, " +
		"so a crash would move its jobs only after the session timeout"
)

// warnAboutHandOver logs what keeps the current connection from protecting the jobs of a consumer's session.
func (w *will) warnAboutHandOver(s *Session) {
	if !s.ownedByConsumer || w.link.limits.Load().inProcess {
		return
	}
	if reason := w.obstacle(); s.wantsWill && reason != "" {
		w.warnOnce(noWillWarning, reason)
	}
}

// warnOnce logs a warning unless the client has logged it before.
func (w *will) warnOnce(warning, reason string) {
	if _, isRepeated := w.reported.LoadOrStore(warning, true); !isRepeated {
		w.link.log.Warn(warning, "reason", reason)
	}
}
