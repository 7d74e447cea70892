// Package timetext parses times and durations as people and programs write them. The command line, message files and
// the console all use it, so that they accept the same forms.
package timetext

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // a small container has TZ, and not the zones
)

// ErrMoment is the error for a text that is not a time.
var ErrMoment = errors.New(
	"a time like 2026-12-24T18:00:00Z, 2026-12-24 18:00, 2026-12-24, 18:00, 2h ago, in 2h or 1798135200 is needed")

// Future parses a time that is expected to lie ahead: "18:00" is the next one after now, and "2h" is two hours after
// now. A time without a zone is in the zone of now. The error wraps ErrMoment.
func Future(s string, now time.Time) (time.Time, error) { return parse(s, now, ahead) }

// Past is like Future for something that has happened: "18:00" is the last one, and "2h" is two hours ago.
func Past(s string, now time.Time) (time.Time, error) { return parse(s, now, back) }

// direction is the side of now on which an incomplete time lies.
type direction int

const (
	back  direction = -1
	ahead direction = 1
)

// calendarForm splits a time into date, time of day and zone. Each may be missing.
var calendarForm = regexp.MustCompile(
	`^(\d{4}[-/]\d\d?[-/]\d\d?)?(?:(?:^|[Tt]|\s+)(\d\d?:\d\d)(:\d\d(?:[.,]\d+)?)?)?\s*(.*)$`)

// twelveHours matches a time of day such as 9pm, 9:30 PM or 9:30:15 p.m.
var twelveHours = regexp.MustCompile(`(?i)(^|[\sT])(0?[1-9]|1[0-2])((?::\d\d){0,2})\s*([ap])\.?m\.?($|\s)`)

// with24Hours rewrites a time of day that has AM or PM.
func with24Hours(s string) string {
	part := twelveHours.FindStringSubmatch(s)
	if part == nil {
		return s
	}
	hour, _ := strconv.Atoi(part[2])
	if hour %= 12; strings.EqualFold(part[4], "p") {
		hour += 12
	}
	return strings.Replace(s, part[0], part[1]+strconv.Itoa(hour)+cmp.Or(part[3], ":00")+part[5], 1)
}

func parse(s string, now time.Time, way direction) (time.Time, error) {
	s = strings.TrimSpace(s)
	if n, err := strconv.ParseInt(s, 10, 64); err == nil {
		t := unixTime(n)
		if n > 0 && t.Before(FirstUnixTime) {
			return time.Time{}, ErrMoment
		}
		return t, nil
	}
	if d, ok := relative(s, way); ok {
		return now.Add(d), nil
	}
	part := calendarForm.FindStringSubmatch(with24Hours(s))
	if part == nil || part[1] == "" && part[2] == "" {
		return time.Time{}, ErrMoment
	}
	date, clock := strings.ReplaceAll(part[1], "/", "-"), cmp.Or(part[2], "00:00")+cmp.Or(part[3], ":00")
	shown, err := time.Parse("2006-1-2 15:04:05", cmp.Or(date, "2000-01-01")+" "+clock)
	if err != nil {
		return time.Time{}, ErrMoment
	}
	zone, ok := zoneOf(part[4], now.Location())
	switch {
	case strings.EqualFold(part[4], "AM") || strings.EqualFold(part[4], "PM"):
		return time.Time{}, fmt.Errorf("%s needs an hour from 1 to 12; %w", part[4], ErrMoment)
	case !ok:
		return time.Time{}, fmt.Errorf("%q is not a time zone like UTC, +01:00 or Europe/Berlin; %w", part[4], ErrMoment)
	case date == "":
		return nearestClock(shown, now.In(zone), way), nil
	}
	return instants(shown, zone)[0], nil
}

// relative parses a distance from now: "now", "2h ago", "-2h", "in 2h", "+2h", or "2h" in the given direction.
func relative(s string, way direction) (time.Duration, bool) {
	if strings.EqualFold(s, "now") {
		return 0, true
	}
	if rest, ok := strings.CutSuffix(s, " ago"); ok {
		s, way = rest, back
	} else if rest, ok := strings.CutPrefix(s, "-"); ok {
		s, way = rest, back
	} else if rest, ok := strings.CutPrefix(s, "in "); ok {
		s, way = rest, ahead
	} else if rest, ok := strings.CutPrefix(s, "+"); ok {
		s, way = rest, ahead
	}
	d, err := Duration(s)
	return d * time.Duration(way), err == nil && d >= 0
}

// offsetForm matches +01:00, +0100, +01, UTC+1, and "+0100 CET" as Go and git print it.
var offsetForm = regexp.MustCompile(`^(?:UTC|GMT)?([+-])(\d\d?)(?::?([0-5]\d))?(?: [A-Z]{3,5})?$`)

// zoneOf returns the zone that name stands for. It refuses abbreviations such as CST and IST, which mean different
// zones in different countries.
func zoneOf(name string, local *time.Location) (*time.Location, bool) {
	upper := strings.ToUpper(name)
	switch name = ZoneName(name); name {
	case "":
		return local, true
	case "UTC":
		return time.UTC, true
	}
	if part := offsetForm.FindStringSubmatch(upper); part != nil {
		offset, err := time.ParseDuration(part[1] + part[2] + "h" + cmp.Or(part[3], "0") + "m")
		return time.FixedZone("", int(offset.Seconds())), err == nil && offset.Abs() < 25*time.Hour
	}
	if !strings.Contains(name, "/") {
		return nil, false
	}
	zone, err := time.LoadLocation(name)
	return zone, err == nil
}

// nearestClock returns the next or the last moment at which the clocks in the zone of now show a time of day.
func nearestClock(clock, now time.Time, way direction) time.Time {
	for day := 0; ; day += int(way) {
		times := instants(onDay(now, day, clock), now.Location())
		if way == back {
			slices.Reverse(times)
		}
		for _, t := range times {
			if t.After(now) == (way == ahead) {
				return t
			}
		}
	}
}

// onDay is what the clock shows so many days after the day of now.
func onDay(now time.Time, days int, clock time.Time) time.Time {
	return time.Date(now.Year(), now.Month(), now.Day()+days, clock.Hour(), clock.Minute(), clock.Second(), clock.Nanosecond(), time.UTC)
}

// FirstUnixTime is the earliest time that a positive number stands for. One that would be an earlier time is a clock or
// a date without its signs: 1800, 20261224, 202612241800.
var FirstUnixTime = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

// unixTime is n seconds, milliseconds, microseconds or nanoseconds after 1970. Below 10^11 it is seconds, which is up
// to the year 5138; each finer unit begins 1,000 times higher, which is in 1973.
func unixTime(n int64) time.Time {
	switch negative := min(n, -n); {
	case negative > -1e11:
		return time.Unix(n, 0)
	case negative > -1e14:
		return time.UnixMilli(n)
	case negative > -1e17:
		return time.UnixMicro(n)
	}
	return time.Unix(0, n)
}

// instants are the times at which clocks in a zone show what shown says in UTC, the earliest first: two where clocks
// are put back. Where they are put forward and skip it, it is the time that clocks which were not put forward would
// show so.
func instants(shown time.Time, zone *time.Location) []time.Time {
	at := func(nearby time.Time) time.Time {
		_, offset := nearby.In(zone).Zone()
		return shown.Add(-time.Duration(offset) * time.Second).In(zone)
	}
	before, after := at(shown.Add(-24*time.Hour)), at(shown.Add(24*time.Hour))
	shows := func(t time.Time) bool {
		_, offset := t.Zone()
		return t.Add(time.Duration(offset) * time.Second).Equal(shown)
	}
	switch {
	case before.Equal(after) || !shows(after):
		return []time.Time{before}
	case !shows(before):
		return []time.Time{after}
	}
	return []time.Time{before, after}
}
