package brokertest

import (
	"time"

	"github.com/leasemq/leasemq/broker"
)

// NewClock returns a broker.Options.Clock that follows only package time, and thus the fake clock of a bubble. The
// default clock also reads the machine's uptime, which keeps running, so an engine in a bubble would conclude that the
// machine had slept, and would move its delay clock forward by the real time that the test takes.
func NewClock() broker.Clock { return clock{time.Now()} }

type clock struct{ start time.Time }

func (c clock) Mono() time.Duration { return time.Since(c.start) }
func (c clock) Wall() time.Time     { return time.Now() }
