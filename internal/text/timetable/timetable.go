// Package timetable computes the ticks of a schedule from a cron expression or an interval. All times are wall-clock
// times in ms since 1970, and every tick is a whole second.
package timetable

import (
	"cmp"
	"errors"
	"fmt"
	"math/bits"
	"regexp"
	"slices"
	"sort"
	"strings"
	"sync"
	"time"
	_ "time/tzdata" // small containers have no zone files
	"unicode"

	cron "github.com/netresearch/go-cron"

	"github.com/leasemq/leasemq/internal/text/timetext"
)

// Timetable is an immutable series of ticks.
type Timetable struct {
	everyMs int64
	spec    cron.Schedule // nil for an interval
	zone    *time.Location
	// namesHours is set unless the hour field begins with a star. A time that the clocks skip then still ticks.
	namesHours bool
	// fixedTimes is set if the minutes have no pace either. A time that the clocks repeat then ticks only once.
	fixedTimes bool
}

// searchYears exceeds the longest wait for a 29 February that falls on a given weekday.
const searchYears = 41

// maxShift exceeds the difference between any two offsets from UTC.
const maxShift = 48 * time.Hour

// The day fields behave as in Vixie cron: if both are restricted, either may match.
var parser = cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor | cron.DomL |
	cron.DowNth | cron.DowLast | cron.DowOrDom | cron.StepWildcard).WithMaxSearchYears(searchYears)

// The fields of an expression.
const (
	minute = iota
	hour
	_
	month
	weekday
)

var fieldNames = []string{"minute", "hour", "day of month", "month", "day of week"}

var descriptors = []string{"@hourly", "@daily", "@midnight", "@weekly", "@monthly", "@yearly", "@annually"}

// New returns the timetable of a cron expression in a zone, or of an interval if the expression is empty. An empty zone
// means UTC. New may read a zone file. The error explains what is wrong with the arguments.
func New(expression, zone string, everyMs uint64) (*Timetable, error) {
	if expression == "" {
		if everyMs == 0 {
			return nil, errors.New("a schedule needs a cron expression or an interval")
		}
		return &Timetable{everyMs: int64(everyMs)}, nil
	}
	location, err := loadZone(cmp.Or(zone, "UTC"))
	if err != nil {
		return nil, err
	}
	t, err := parseCron(normalFields(strings.Fields(expression)), location)
	if err != nil {
		return nil, fmt.Errorf("the cron expression %q %w", expression, err)
	}
	return t, nil
}

// spaceInField matches a list, range or step that a space has split, such as "1, 15".
var spaceInField = regexp.MustCompile(`\S+(?:(?: [,/-] ?|[,/-] )[^\s,/-]+[^\s,]*)+`)

// commandStart matches how a crontab line continues after its expression: with a comment, a path or a word.
var commandStart = regexp.MustCompile(`^(#|[~.]*/[A-Za-z]|[A-Za-z]{4})`)

// parseCron returns errors that complete the sentence "the cron expression ...".
func parseCron(fields []string, zone *time.Location) (*Timetable, error) {
	const layout = "minute, hour, day of month, month and day of week"
	expression := strings.Join(fields, " ")
	t := &Timetable{zone: zone}
	split := spaceInField.FindString(expression)
	switch {
	case strings.Contains(expression, "TZ="):
		return nil, errors.New("contains a time zone; give the zone separately")
	case slices.Contains(descriptors, expression):
		t.namesHours = expression != "@hourly"
		t.fixedTimes = t.namesHours
	case strings.HasPrefix(expression, "@"):
		return nil, fmt.Errorf("is not one of %s; use an interval for other periods", strings.Join(descriptors, ", "))
	case len(fields) > 5 && commandStart.MatchString(abbreviate(fields[5], weekdayNames)):
		return nil, fmt.Errorf("has %q after its 5 fields; leave out the command or comment of a crontab line", fields[5])
	case len(fields) > 5 && split != "":
		return nil, fmt.Errorf("has a space in %q, which starts a new field: write %s", split,
			strings.ReplaceAll(split, " ", ""))
	case len(fields) > 5 && slices.Contains(fields, "?"):
		return nil, fmt.Errorf("has %d fields, but needs 5: %s. Leave out seconds and years, and write weekdays by name, "+
			"because Quartz and AWS count Sunday as 1", len(fields), layout)
	case len(fields) == 6:
		return nil, errors.New("has 6 fields, but needs 5: " + layout + ". Use an interval to tick by the second")
	case len(fields) != 5:
		return nil, fmt.Errorf("needs 5 fields, but has %d: %s", len(fields), layout)
	default:
		t.namesHours = !strings.HasPrefix(fields[hour], "*")
		t.fixedTimes = t.namesHours && !isPace(fields[minute])
	}
	var err error
	if t.spec, err = parser.Parse(expression); err != nil {
		for _, r := range expression {
			if r > unicode.MaxASCII { // a pasted dash or star can look like the real one
				return nil, fmt.Errorf("contains %#U, which is not ASCII; type the expression instead of pasting it", r)
			}
		}
		return nil, fmt.Errorf("is invalid%s: %s", wrongField(fields), explain(err))
	}
	if t.Next(0) == 0 {
		return nil, errors.New("never fires: none of its months has such a day")
	}
	return t, nil
}

// isPace reports whether a minute field ticks at a steady pace: it has a star or a step, or its minutes divide the hour
// evenly, as 15,45 does.
func isPace(minutes string) bool {
	parsed, _ := parser.Parse(minutes + " * * * *")
	spec, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return false
	}
	const allMinutes = 1<<60 - 1
	set := spec.Minute & allMinutes
	n := bits.OnesCount64(set)
	if n < 2 || strings.ContainsAny(minutes, "*/") {
		return n >= 2
	}
	gap := 60 / n
	return 60%n == 0 && (set<<gap|set>>(60-gap))&allMinutes == set
}

// explain rewords the parser's errors that speak of its own types and options.
func explain(err error) string {
	reason, _, _ := strings.Cut(err.Error(), ": strconv.")
	_, value, unknown := strings.Cut(reason, "failed to parse int from ")
	switch {
	case strings.Contains(reason, "must be less than range size"):
		return "a step must be shorter than its range; use an interval for such a period"
	case strings.Contains(reason, "DomW"):
		return "W, the nearest weekday, is not supported"
	case strings.Contains(reason, "hash option"):
		return "H, a random value, is not supported"
	case unknown && strings.HasSuffix(value, `L"`):
		return value + " is not a value of that field; the last Friday of a month is fri#L"
	case unknown:
		return value + " is not a value of that field"
	}
	return reason
}

// wrongField names the first field that the parser rejects, because the parser's errors do not.
func wrongField(fields []string) string {
	for i, name := range fieldNames[:len(fields)] {
		alone := []string{"*", "*", "*", "*", "*"}
		alone[i] = fields[i]
		if _, err := parser.Parse(strings.Join(alone, " ")); err != nil {
			return " in its " + name + " field"
		}
	}
	return ""
}

var (
	// zoneName excludes Local and localtime, which differ between nodes, and abbreviations such as EST, which look like
	// local time but have no daylight saving time.
	zoneName = regexp.MustCompile(`^(UTC|[A-Z][A-Za-z]*(/[A-Z][A-Za-z0-9_+-]*)+)$`)
	zones    sync.Map // of *time.Location, by name
)

func loadZone(typed string) (*time.Location, error) {
	name := timetext.ZoneName(typed)
	if zone, ok := zones.Load(name); ok {
		return zone.(*time.Location), nil
	}
	const advice = "use UTC or an IANA name such as Europe/Berlin"
	if strings.EqualFold(name, "Local") {
		return nil, fmt.Errorf("the time zone %q depends on the broker's machine; %s", name, advice)
	}
	if zoneName.MatchString(name) {
		if zone, err := time.LoadLocation(name); err == nil {
			zones.Store(name, zone)
			return zone, nil
		}
	}
	return nil, fmt.Errorf("the time zone %q is unknown; %s", typed, advice)
}

// Next returns the first tick after afterMs, or 0 if there is none.
func (t *Timetable) Next(afterMs int64) int64 {
	if t.spec == nil {
		return afterMs - afterMs%t.everyMs + t.everyMs
	}
	// The parser's own rules for changes of the clocks lose ticks, so it only sees periods with one offset from UTC.
	for from := time.UnixMilli(afterMs).Truncate(time.Second).Add(time.Second).In(t.zone); ; {
		tick := t.firstInPeriod(from)
		_, end := from.ZoneBounds()
		switch {
		case tick.IsZero():
			return 0
		case end.IsZero() || tick.Before(end):
			return tick.UnixMilli()
		case end.Sub(from) > maxShift && tick.Sub(end) > maxShift: // no change of the clocks brings a tick closer than this
			end = tick.Add(-maxShift).In(t.zone)
		case !end.After(from): // ZoneBounds ends a leap year a day early
			end = end.Add(24 * time.Hour)
			if tick.Before(end) {
				return tick.UnixMilli()
			}
		}
		from = end
	}
}

// firstInPeriod returns the first tick at or after from, supposing that the clocks do not change again, or the zero time.
func (t *Timetable) firstInPeriod(from time.Time) time.Time {
	first := func(from time.Time, offset int) time.Time {
		return t.spec.Next(from.Add(-time.Second).In(time.FixedZone("", offset)))
	}
	_, offset := from.Zone()
	change, _ := from.ZoneBounds()
	if change.IsZero() {
		return first(from, offset)
	}
	_, before := change.Add(-time.Second).Zone()
	settled := change.Add((time.Duration(offset-before) * time.Second).Abs())
	switch {
	case !from.Before(settled):
	case offset < before && t.fixedTimes: // the clocks have shown these times before
		return first(settled, offset)
	case offset > before && t.namesHours: // a skipped time moves forward by the length of the gap
		if moved := first(from, before); moved.Before(settled) && moved.Before(first(from, offset)) {
			return moved
		}
	}
	return first(from, offset)
}

// MaxMissed is the most ticks of a cron expression that Newest counts, because it has to visit each.
const MaxMissed = 1000

// Newest returns the last tick up to nowMs, and how many earlier ticks there are from firstMs on. firstMs must be a
// tick that is not after nowMs.
func (t *Timetable) Newest(firstMs, nowMs int64) (tickMs int64, missed uint64) {
	if t.spec == nil {
		tickMs = nowMs - nowMs%t.everyMs
		return tickMs, uint64((tickMs - firstMs) / t.everyMs)
	}
	tickMs = firstMs + 1000*int64(sort.Search(int((nowMs-firstMs)/1000), func(s int) bool {
		next := t.Next(firstMs + 1000*int64(s))
		return next == 0 || next > nowMs
	}))
	for at := firstMs; at < tickMs && missed < MaxMissed; at = t.Next(at) {
		missed++
	}
	return tickMs, missed
}

// toleranceMs is the largest difference of times that is not reported. The clocks of a cluster differ a little.
const toleranceMs = 5000

// IsAhead reports whether a schedule that has handled all ticks up to afterMs shows that the clock was set back.
func IsAhead(afterMs, nowMs int64) bool { return afterMs-nowMs > toleranceMs }

// Problem explains why a schedule is not sending on time, or returns "". The schedule has handled all ticks up to
// afterMs, and nextMs is the tick after that.
func Problem(afterMs, nextMs, nowMs int64) string {
	text := func(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }
	switch {
	case IsAhead(afterMs, nowMs):
		return "the broker's clock was set back: the schedule has already reached " + text(afterMs) +
			" and sends nothing until then. If the clock is right now, run leasemq schedule reset --all"
	case nowMs-nextMs > toleranceMs:
		return "the tick of " + text(nextMs) + " is overdue; the broker's log gives the reason"
	}
	return ""
}
