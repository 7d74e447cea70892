package inspect

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func (d *describer) schedule(l *Line, t *detail, r *codec.Schedule) {
	l.Topic = d.names.topic(r.Topic)
	d.touched.wholeTopic(r.Topic)
	switch {
	case r.Op == codec.OpDelete:
		fmt.Fprintf(t, "delete schedule %q", r.Name)
	case r.EveryMs != 0:
		fmt.Fprintf(t, "put schedule %q, every %s", r.Name, protocol.TextOfMs(r.EveryMs))
	default:
		fmt.Fprintf(t, "put schedule %q, cron %q, zone %q", r.Name, r.Cron, r.Zone)
	}
}

func describeTick(t *detail, r *codec.Tick) {
	fmt.Fprintf(t, "schedule %q at %s: ", r.Name, time.UnixMilli(r.TickMs).UTC().Format(time.RFC3339))
	if r.SentMs == r.TickMs {
		fmt.Fprintf(t, "sends %s", runText(r.Queue, r.Offset, 1))
	} else {
		fmt.Fprint(t, "skipped")
	}
}

func describeControl(t *detail, r *codec.ScheduleControl) {
	after := time.UnixMilli(max(r.SinceMs, r.TickMs)).UTC().Format(time.RFC3339)
	if r.Paused {
		fmt.Fprintf(t, "schedule %q is paused", r.Name)
	} else {
		fmt.Fprintf(t, "schedule %q ticks after %s", r.Name, after)
	}
}
