package replica

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// reportStandby tells the leader that a standby has stored the log up to a position.
func (s *story) reportStandby(stored uint64) {
	s.t.Helper()
	request := &protocol.FollowLogRequest{Standby: 1, Stored: stored}
	must(s.t, clienthook.Of(s.Client).Call(s.ctx, protocol.OpFollowLog, nil, request, new(protocol.FollowLogAnswer)))
}

func TestNewLeaderKeepsPurgedLogForAStandby(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.reportStandby(0)
		s.send("makes the report durable")
		s.first.kill()
		engine, _ := s.awaitSuccessor(s.first).serving()
		s.first.start()
		log := engine.Log()
		first := log.First()

		s.fill(500)
		must(t, admin.PurgeTopic(s.ctx, s.Client, "filler"))
		must(t, admin.PurgeTopic(s.ctx, s.Client, topic))
		time.Sleep(2 * time.Minute) // a deletion needs two snapshots, which are ten seconds apart
		if log.First() != first {
			t.Errorf("the log that the standby lacks was deleted up to %d", log.First())
		}

		s.reportStandby(log.Appended())
		s.eventually("the leader has freed the space", time.Minute, func() bool { return log.First() > first })
	})
}
