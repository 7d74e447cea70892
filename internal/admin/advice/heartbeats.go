package advice

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// enoughBeats is the number of measured heartbeats that is required before a shorter timeout is recommended.
	enoughBeats = 1000
	// safeBeats is the number of heartbeat intervals in a session timeout, so that a session survives two lost
	// heartbeats.
	safeBeats = 3
	// minTimeout is the shortest recommendation, because a garbage collection or the migration of a virtual machine can
	// pause a worker for a second or two.
	minTimeout = 3 * time.Second
)

// TimeoutFor returns a session timeout for a heartbeat interval and the longest delay of a heartbeat. It is at least
// twice the longest silence, and at least three intervals.
func TimeoutFor(interval, late time.Duration) time.Duration {
	return roundUp(max(2*(interval+late), safeBeats*interval, minTimeout))
}

// setHeartbeats recommends another session timeout if the gaps between heartbeats show that it is too short or too
// long.
func (a *Advice) setHeartbeats(now *protocol.GroupRules, m *admin.GroupMeasures) {
	interval, timeout := time.Duration(now.HeartbeatMs)*time.Millisecond, time.Duration(now.SessionTimeoutMs)*time.Millisecond
	late := m.HeartbeatsLate.Longest
	right := TimeoutFor(interval, late)
	switch silent := interval + late; {
	case m.HeartbeatsLate.Count == 0:
	case timeout < safeBeats*interval:
		a.change(now, "session-timeout", ms(right), fmt.Sprintf(
			"Two late heartbeats would end a healthy session: %v has no room for three heartbeats of %v.",
			timeout, interval))
	case silent*5 > timeout*4:
		a.change(now, "session-timeout", ms(max(right, timeout)), fmt.Sprintf(
			"Too short: a live worker was silent for %v, and after %v it would have lost its messages.",
			short(silent), timeout))
	case m.HeartbeatsLate.Count >= enoughBeats && timeout > 2*right && m.SessionsExpired == 0:
		a.change(now, "session-timeout", ms(right), fmt.Sprintf(
			"Too long: no worker was silent for more than %v, and the jobs of a dead worker wait for %v.",
			short(silent), timeout))
	}
}
