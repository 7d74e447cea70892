package front

import (
	"testing"
	"time"
)

const mib = 1 << 20

// modelLog is a log that is always behind its sends. Each commit takes all that the share has admitted.
type modelLog struct {
	share sendShare
	now   time.Duration
	log   logPositions
}

func newModelLog(inCluster bool, memoryBytes uint64) *modelLog {
	m := &modelLog{log: logPositions{1, 1, 1}}
	m.share.init(48*mib, inCluster, memoryBytes)
	m.share.update(0, m.log)
	return m
}

func (m *modelLog) pass(d time.Duration) {
	const tick = 10 * time.Millisecond
	for end := m.now + d; m.now < end; {
		m.now += tick
		m.share.update(m.now, m.log)
	}
}

// run commits for half a minute, and returns the share in MiB.
func (m *modelLog) run(latency time.Duration, mibPerSecond int64) int64 {
	for end := m.now + 30*time.Second; m.now < end; {
		bytes := m.share.bytes.Load()
		m.log.appended += uint64(bytes)
		m.share.sentBytes += uint64(bytes)
		m.pass(latency + time.Duration(bytes)*time.Second/time.Duration(mibPerSecond*mib))
		m.log.stable, m.log.drained = m.log.appended, m.log.appended
	}
	return (m.share.bytes.Load() + mib/2) / mib
}

func TestTheShareOfSendsFollowsTheSpeedOfTheLog(t *testing.T) {
	for name, c := range map[string]struct {
		inCluster    bool
		memoryBytes  uint64
		latency      time.Duration
		mibPerSecond int64
		wantMiB      int64
	}{
		"a slow disk":                    {mibPerSecond: 7, wantMiB: 8},
		"a modest disk":                  {mibPerSecond: 20, wantMiB: 20},
		"a fast disk":                    {mibPerSecond: 500, wantMiB: 48},
		"a fast disk with long flushes":  {latency: 400 * time.Millisecond, mibPerSecond: 500, wantMiB: 48},
		"slow links":                     {inCluster: true, mibPerSecond: 5, wantMiB: 16},
		"a cluster with long commits":    {inCluster: true, latency: time.Second, mibPerSecond: 500, wantMiB: 48},
		"a slow disk with little memory": {memoryBytes: 256 * mib, mibPerSecond: 7, wantMiB: 48},
	} {
		t.Run(name, func(t *testing.T) {
			m := newModelLog(c.inCluster, c.memoryBytes)
			if got := m.run(c.latency, c.mibPerSecond); got != c.wantMiB {
				t.Errorf("the share is %d MiB, want %d", got, c.wantMiB)
			}
			m.run(0, 1000)
			if got := m.run(c.latency, c.mibPerSecond); got != c.wantMiB {
				t.Errorf("after a time at full speed, the share is %d MiB, want %d", got, c.wantMiB)
			}
		})
	}
}

func TestOtherRecordsDoNotCountAgainstTheShareOfSends(t *testing.T) {
	m := newModelLog(false, 0)
	m.log.appended += 20 * mib
	if grown := m.share.update(m.now, m.log); !grown || m.share.bytes.Load() != 28*mib {
		t.Errorf("behind 20 MiB of results, sends may fill the buffer up to %d bytes, want 28 MiB", m.share.bytes.Load())
	}
	if got := m.run(0, 7); got != 8 || len(m.share.marks) > 2 {
		t.Errorf("without results, the share is %d MiB, and %d marks are kept", got, len(m.share.marks))
	}
}
