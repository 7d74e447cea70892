package waits

// End has the parked wait with a request id answered at once. It ignores an unknown id.
func (ws *Waits) End(requestID uint64, c *Conn) {
	for w := range c.parked {
		if w.ID == requestID {
			w.deadlineMs = ws.NowMs()
			ws.wake(w)
			return
		}
	}
}
