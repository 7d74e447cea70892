package manifest

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/config/configfile"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/plaintext"
	"github.com/leasemq/leasemq/internal/text/timetable"
	"github.com/leasemq/leasemq/protocol"
)

// schedule is a complete definition. Unlike for other objects, a key that the file omits has its default value.
type schedule struct {
	line int
	client.Schedule
}

func (p *parser) readSchedule(n node) schedule {
	s := schedule{n.Line, client.Schedule{Name: n.Key}}
	m, before := &s.Message, len(p.mistakes)
	text := func(to *string) func(node) {
		return p.text(func(text string) error { *to = text; return nil })
	}
	duration := func(to *time.Duration) func(node) {
		return p.scalar(func(text string) (err error) { *to, err = p.Duration(text); return err })
	}
	body := func(decode func(string) ([]byte, error)) func(node) {
		return p.text(func(text string) (err error) {
			if m.Body != nil {
				return errors.New("a schedule has either body or body-base64, not both")
			}
			m.Body, err = decode(text)
			return err
		})
	}
	p.readKeys(n, keys{
		"topic": text(&m.Topic), "cron": text(&s.Cron), "zone": text(&s.Zone), "every": duration(&s.Every),
		"tag": text(&m.Tag), "key": text(&m.Key), "order-key": text(&m.OrderKey),
		"start-within": duration(&m.StartWithin), "invisible": duration(&m.Invisible),
		"skip-if-open": p.scalar(func(text string) (err error) {
			s.SkipIfOpen, err = configfile.ParseBool(text)
			return err
		}),
		"body":        body(func(text string) ([]byte, error) { return []byte(text), nil }),
		"priority":    p.scalar(func(text string) error { return m.Priority.UnmarshalText([]byte(text)) }),
		"body-base64": body(base64.StdEncoding.DecodeString),
		"properties": func(n node) {
			for _, child := range p.mapping(n) {
				property := client.Property{Name: child.Key}
				text(&property.Value)(child)
				m.Properties = append(m.Properties, property)
			}
		},
	})
	if len(p.mistakes) > before {
		return s
	}
	if m.Topic == "" {
		p.add(n.Line, "schedule %s needs a topic", s.Name)
	} else if refused, ok := errors.AsType[*client.StatusError](s.Validate()); ok {
		p.add(n.Line, "schedule %s: %s", s.Name, refused.Message)
	} else if _, err := timetable.New(s.Cron, s.Zone, uint64(s.Every.Milliseconds())); err != nil {
		p.add(n.Line, "schedule %s: %v", s.Name, err)
	}
	s.Cron, s.Zone = timetable.Normalize(s.Cron, s.Zone)
	return s
}

// text is scalar for a key whose value is any text. YAML reads JSON without quotes as a mapping or a list.
func (p *parser) text(set func(text string) error) func(node) {
	return func(n node) {
		if n.Kind == configfile.Mapping || n.Kind == configfile.List {
			p.add(n.Line, `%s needs a text; put JSON in single quotes, as in %[1]s: '{"report": "daily"}'`, n.Key)
			return
		}
		p.scalar(set)(n)
	}
}

// unset is the text of a field that has its default value.
const unset = `""`

// scheduleFields returns the same keys for every schedule.
func scheduleFields(s client.Schedule) []field {
	m := &s.Message
	s.Cron, s.Zone = timetable.Normalize(s.Cron, s.Zone)
	duration := func(d time.Duration) string {
		if d == 0 {
			return unset
		}
		return protocol.TextOfMs(uint64(d.Milliseconds()))
	}
	zone, skip, priority, properties, body, binary := "", unset, unset, unset, string(m.Body), ""
	if s.Cron != "" {
		zone = cmp.Or(s.Zone, "UTC")
	}
	if s.SkipIfOpen {
		skip = "true"
	}
	if m.Priority != client.PriorityNormal {
		priority = m.Priority.String()
	}
	var pairs []string
	for _, p := range m.Properties {
		if p.Name != codec.PropertyProgram { // it only says that workers declare the schedule
			pairs = append(pairs, quote(p.Name)+": "+quote(p.Value))
		}
	}
	if slices.Sort(pairs); len(pairs) > 0 {
		properties = "{" + strings.Join(pairs, ", ") + "}"
	}
	if !utf8.ValidString(body) {
		body, binary = "", base64.StdEncoding.EncodeToString(m.Body)
	}
	quotedBody := quote(body)
	if s.BodyErr() != nil { // it differs from every body of a file, even from an empty one
		quotedBody = "(unreadable)"
	}
	return []field{
		{"topic", quote(m.Topic)}, {"cron", quote(s.Cron)}, {"zone", quote(zone)}, {"every", duration(s.Every)},
		{"skip-if-open", skip}, {"tag", quote(m.Tag)}, {"key", quote(m.Key)}, {"order-key", quote(m.OrderKey)},
		{"start-within", duration(m.StartWithin)}, {"invisible", duration(m.Invisible)}, {"priority", priority},
		{"properties", properties}, {"body", quotedBody}, {"body-base64", quote(binary)},
	}
}

// ScheduleChanges returns the settings in which two schedules differ, spelled as in a file.
func ScheduleChanges(before, after client.Schedule) []FieldChange {
	return changedFields(update, scheduleFields(before), scheduleFields(after))
}

func (b Broker) readSchedules(ctx context.Context) (list []client.ScheduleInfo, err error) {
	err = b.within(ctx, func(ctx context.Context) (err error) {
		list, err = b.Client.Schedules(ctx, "")
		return err
	})
	if err != nil {
		err = fmt.Errorf("listing the schedules: %w", err)
	}
	return list, err
}

func (p *planner) planSchedules(ctx context.Context, wanted []schedule, prune bool) error {
	list, err := p.broker.readSchedules(ctx)
	if err != nil {
		return err
	}
	existing := map[string]client.ScheduleInfo{}
	for i := range list {
		existing[list[i].Name] = list[i]
	}
	for _, s := range wanted {
		if t, ok := p.topics[s.Message.Topic]; !ok {
			p.add(s.line, "schedule %s: topic %s is neither in the file nor on the broker", s.Name, s.Message.Topic)
		} else if s.Message.Priority != client.PriorityNormal && t.rules.LevelQueues == 0 {
			p.add(s.line, "schedule %s has a priority, but topic %s has no priorities", s.Name, s.Message.Topic)
		}
		c := Change{Action: update, Kind: "schedule", Name: s.Name}
		have, exists := existing[s.Name]
		if delete(existing, s.Name); !exists {
			c.Action = create
		} else if have.Paused {
			p.warn("schedule %s stays paused until 'leasemq schedule resume %[1]s'", s.Name)
		}
		c.run = func(ctx context.Context) error {
			_, err := p.client.PutSchedule(ctx, s.Schedule, client.PutScheduleOptions{})
			return err
		}
		source := func(declared bool) field { return field{"source", plumbing.SourceOf(declared)} }
		p.addChange(c, append(scheduleFields(have.Schedule), source(have.Declared)), append(scheduleFields(s.Schedule), source(false)))
	}
	// A schedule of workers stays even if none declares it now, because its program may only be stopped.
	maps.DeleteFunc(existing, func(_ string, s client.ScheduleInfo) bool { return s.Declared })
	p.planOtherSchedules(slices.Sorted(maps.Keys(existing)), prune)
	return nil
}

// planOtherSchedules deletes or reports the schedules that the file does not have. Unlike an unused topic or group,
// such a schedule keeps creating work.
func (p *planner) planOtherSchedules(names []string, prune bool) {
	if !prune {
		if len(names) > 0 {
			p.warn("the broker has schedules that are not in the file: %s; --prune-schedules deletes them",
				plaintext.SomeNames(names))
		}
		return
	}
	for _, name := range names {
		p.Changes = append(p.Changes, Change{Action: remove, Kind: "schedule", Name: name, run: func(ctx context.Context) error {
			if err := p.client.DeleteSchedule(ctx, name); !errors.Is(err, client.ErrScheduleNotFound) {
				return err
			}
			return nil
		}})
	}
}

func (e *exporter) writeSchedules(ctx context.Context) error {
	list, err := e.readSchedules(ctx)
	if len(list) > 0 {
		e.line(0, "schedules:")
	}
	for _, s := range list {
		if err := s.BodyErr(); err != nil {
			e.warn(1, "schedule %s is left out: %v", s.Name, err)
			continue
		}
		if !fitsYAML(&s.Message) {
			e.warn(1, "schedule %s is left out, because its tag, keys or properties are not text, or a property is "+
				"repeated", s.Name)
			continue
		}
		if e.line(1, "%s:", quote(s.Name)); s.Paused {
			e.warn(2, "the pause of schedule %s is left out", s.Name)
		}
		if s.Declared {
			e.line(2, "# Workers declare this schedule. Remove it from the file, unless it is to override their code.")
		}
		e.fields(2, slices.DeleteFunc(scheduleFields(s.Schedule), func(f field) bool { return f.text == unset }))
	}
	return err
}

func fitsYAML(m *client.Message) bool {
	texts, names := []string{m.Tag, m.Key, m.OrderKey}, map[string]bool{}
	for _, p := range m.Properties {
		texts, names[p.Name] = append(texts, p.Name, p.Value), true
	}
	return len(names) == len(m.Properties) && utf8.ValidString(strings.Join(texts, " "))
}
