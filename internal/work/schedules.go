package work

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/work/declare"
)

// statedSchedule is a schedule of a ready line.
type statedSchedule struct {
	Name       string `json:"name"`
	Topic      string `json:"topic"`
	Cron       string `json:"cron"`
	Zone       string `json:"zone"`
	EveryMs    int64  `json:"every_ms"`
	SkipIfOpen *bool  `json:"skip_if_open"`
	Tag        string `json:"tag"`
	Priority   string `json:"priority"`
	Body       string `json:"body"`
}

func (r *runner) scheduleOf(x statedSchedule, ready *readiness) (declare.Schedule, error) {
	const maxEveryMs = 1 << 40 // far above the broker's limit, and small enough for a time.Duration
	if x.EveryMs < 0 || x.EveryMs > maxEveryMs {
		return declare.Schedule{}, fmt.Errorf("schedule %s: every_ms is out of range", x.Name)
	}
	m := client.Message{Topic: cmp.Or(x.Topic, r.Topic), Tag: x.Tag, Body: []byte(x.Body)}
	wantsPriorities := func(s subscription) bool { return s.Topic == m.Topic && s.Priorities }
	if x.Priority != "" || slices.ContainsFunc(ready.subscriptions, wantsPriorities) {
		m.Properties = []client.Property{{Name: codec.PropertyPriority, Value: cmp.Or(x.Priority, "normal")}}
	}
	return declare.Schedule{
		Schedule: client.Schedule{
			Name: x.Name, Cron: x.Cron, Zone: x.Zone, Every: time.Duration(x.EveryMs) * time.Millisecond,
			SkipIfOpen: x.SkipIfOpen != nil && *x.SkipIfOpen, Message: m,
		},
		StatesSkipIfOpen: x.SkipIfOpen != nil,
	}, nil
}

// putSchedules puts schedules that belong to no task, each only once per run. Otherwise every replaced process of an old
// deployment would undo the changes of a newer one. An error means that a restart of the process would not help.
func (r *runner) putSchedules(ctx context.Context, stated []statedSchedule, ready *readiness) error {
	for _, x := range stated {
		key, _ := json.Marshal(x)
		if _, done := r.declared.Load("schedule " + string(key)); done {
			continue
		}
		s, err := r.scheduleOf(x, ready)
		if err == nil {
			err = s.Put(ctx, r.client, r.Logger)
		}
		if err != nil || ctx.Err() != nil {
			return err
		}
		r.declared.Store("schedule "+string(key), true)
	}
	return nil
}
