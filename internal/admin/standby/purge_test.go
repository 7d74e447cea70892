package standby

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
)

// sendAndPurge leaves several segments without a message.
func (s *site) sendAndPurge() {
	s.t.Helper()
	s.send(400)
	must(s.t, s.PurgeTopic(s.t.Context(), "t"))
}

func (s *site) hasDeletedLog() bool { return s.engine.Log().First() > 4*testSegmentBytes }

func TestPurgeWaitsForAStandbyThroughARestart(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		r := newStandby(source)
		r.stop()
		source.sendAndPurge()
		time.Sleep(10 * time.Minute)
		source.crash()
		source.start()
		source.sendAndPurge()
		time.Sleep(45 * time.Minute)
		source.send(3)
		r = startStandby(source, r.dir)
		r.catchUp()
		await(t, "the source has freed the space", source.hasDeletedLog)
		r.catchUp()
		r.stop()
		promoted, _ := promote(t, r.dir)
		wantJobs(t, promoted, 3)
	})
}

func TestPurgeWaitsAnHourAtMost(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		newStandby(source).stop()
		source.sendAndPurge()
		time.Sleep(10 * time.Minute)
		source.stop()
		source.start()
		time.Sleep(52 * time.Minute)
		await(t, "the source has freed the space", source.hasDeletedLog)
	})
}

func TestSizeLimitOverridesAStandby(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t, func(o *broker.Options) { o.Retention.Bytes = 3 * testSegmentBytes })
		newStandby(source).stop()
		source.sendAndPurge()
		await(t, "the source has freed the space", source.hasDeletedLog)
	})
}
