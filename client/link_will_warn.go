package client

// These warnings tell the user of a worker that its jobs are less safe than the defaults promise.
const (
	noWillWarning = "the worker has no will, so a crash moves its jobs only after the close grace, " +
		"and a connection that is lost for that long can repeat them"
	lostWillWarning = "the worker has lost its will and cannot replace it yet, " +
		"so a crash would move its jobs only after the session timeout"
	proxyWarning = "the worker seems to be behind a proxy, " +
		"so its jobs can run twice if the proxy refuses connections while the broker is up"
)

// warnAboutHandOver logs what keeps the current connection from protecting the jobs of a consumer's session.
func (w *will) warnAboutHandOver(s *Session) {
	limits := w.link.limits.Load()
	if !s.ownedByConsumer || limits.inProcess {
		return
	}
	if reason := w.obstacle(); s.wantsWill && reason != "" {
		w.warnOnce(noWillWarning, reason)
	}
	if limits.proxied && s.outage == ContinueWhileDown && provesDown(signRefused, w.link.route(), s.outage) {
		w.warnOnce(proxyWarning, "the broker sees another port than the worker's; set --behind-proxy, or Options.BehindProxy in Go")
	}
}

// warnOnce logs a warning unless the client has logged it before.
func (w *will) warnOnce(warning, reason string) {
	if _, isRepeated := w.reported.LoadOrStore(warning, true); !isRepeated {
		w.link.log.Warn(warning, "reason", reason)
	}
}
