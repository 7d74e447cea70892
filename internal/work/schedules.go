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

	Program       string   `json:"program"`
	ProgramTopics []string `json:"program_topics"`
}

// keepSchedules runs declare.Placed.Keep for the schedules that the process of a subscription declares.
func (r *runner) keepSchedules(ctx context.Context, s *subscription, consumer *client.Consumer) {
	var placed declare.Placed
	for _, value := range r.placed.Range {
		if x := value.(client.Schedule); slices.Contains(s.declared, client.DeclaredTask{Name: x.Message.Tag, Scheduled: true}) {
			placed = append(placed, x)
		}
	}
	placed.Keep(ctx, r.client, r.Logger, s.Topic, consumer)
}

// putSchedules puts the schedules of a ready line, each only once per run. Otherwise every replaced process of an old
// deployment would undo the changes of a newer one. An error means that a restart of the process would not help.
func (r *runner) putSchedules(ctx context.Context, ready *readiness) error {
	var stated []declare.Schedule
	var keys []string
	for _, x := range ready.schedules {
		key, _ := json.Marshal(x)
		if _, done := r.declared.Load("schedule " + string(key)); done {
			continue
		}
		const maxEveryMs = 1 << 40 // far above the broker's limit, and small enough for a time.Duration
		if x.EveryMs < 0 || x.EveryMs > maxEveryMs {
			return fmt.Errorf("schedule %s: every_ms is out of range", x.Name)
		}
		m := client.Message{Topic: cmp.Or(x.Topic, r.Topic), Tag: x.Tag, Body: []byte(x.Body)}
		wantsPriorities := func(s subscription) bool { return s.Topic == m.Topic && s.Priorities }
		if x.Priority != "" || slices.ContainsFunc(ready.subscriptions, wantsPriorities) {
			m.Properties = []client.Property{{Name: codec.PropertyPriority, Value: cmp.Or(x.Priority, "normal")}}
		}
		keys = append(keys, "schedule "+string(key))
		stated = append(stated, declare.Schedule{
			Schedule: client.Schedule{
				Name: x.Name, Cron: x.Cron, Zone: x.Zone, Every: time.Duration(x.EveryMs) * time.Millisecond,
				SkipIfOpen: x.SkipIfOpen != nil && *x.SkipIfOpen, Message: m,
			},
			StatesSkipIfOpen: x.SkipIfOpen != nil, Program: x.Program, ProgramTopics: x.ProgramTopics,
		})
	}
	placed, err := declare.Schedules(ctx, r.client, r.Logger, stated)
	if err != nil || ctx.Err() != nil {
		return err
	}
	for _, s := range placed {
		r.placed.Store(s.Name, s)
	}
	for _, key := range keys {
		r.declared.Store(key, true)
	}
	return nil
}
