package main

import (
	"errors"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // a small container has TZ, and not the zones
)

const momentHelp = "2026-12-24T18:00:00Z; 2026-12-24 18:00, 2026-12-24 or 18:00 (the next one) in local time; or Unix time"

const pastMomentHelp = "2026-12-24T18:00:00Z; 2026-12-24 18:00, 2026-12-24 or 18:00 (the last one) in local time; or Unix time"

var errMoment = errors.New("a time like 2026-12-24T18:00:00Z, 2026-12-24 18:00, 2026-12-24, 18:00 or 1798135200 is needed")

// parseMoment reads a time as people and programs write it. What names no zone is in that of now, and a time of day is
// the next one after now.
func parseMoment(s string, now time.Time) (time.Time, error) {
	return momentIn(s, func(clock time.Time) time.Time {
		for day := 0; ; day++ {
			for _, t := range instants(onDay(now, day, clock), now.Location()) {
				if t.After(now) {
					return t
				}
			}
		}
	}, now.Location())
}

// parsePastMoment is parseMoment for what has happened: a time of day is the last one before now.
func parsePastMoment(s string, now time.Time) (time.Time, error) {
	return momentIn(s, func(clock time.Time) time.Time {
		for day := 0; ; day-- {
			times := instants(onDay(now, day, clock), now.Location())
			for i := len(times) - 1; i >= 0; i-- {
				if !times[i].After(now) {
					return times[i]
				}
			}
		}
	}, now.Location())
}

// onDay is what the clock shows so many days after the day of now.
func onDay(now time.Time, days int, clock time.Time) time.Time {
	return time.Date(now.Year(), now.Month(), now.Day()+days, clock.Hour(), clock.Minute(), clock.Second(), clock.Nanosecond(), time.UTC)
}

var (
	zonedLayouts = []string{
		"2006-01-02T15:04:05Z07:00", "2006-01-02T15:04Z07:00", "2006-01-02T15:04:05Z0700", "2006-01-02T15:04Z0700",
		"2006-01-02T15:04:05 Z07:00", "2006-01-02T15:04:05 Z0700",
	}
	localLayouts = []string{"2006-01-02T15:04:05", "2006-01-02T15:04", "2006-01-02"}
	clockLayouts = []string{"15:04:05", "15:04"}
)

func momentIn(s string, ofClock func(time.Time) time.Time, zone *time.Location) (time.Time, error) {
	s = strings.TrimSpace(s)
	if n, err := strconv.ParseInt(s, 10, 64); err == nil {
		t := unixTime(n)
		if n > 0 && t.Before(firstUnixTime) {
			return time.Time{}, errMoment
		}
		return t, nil
	}
	if date, clock, both := strings.Cut(s, " "); both {
		s = date + "T" + strings.TrimLeft(clock, " ")
	}
	for _, layout := range zonedLayouts {
		if t, err := time.Parse(layout, s); err == nil {
			return t, nil
		}
	}
	for _, layout := range localLayouts {
		if t, err := time.Parse(layout, s); err == nil {
			return instants(t, zone)[0], nil
		}
	}
	for _, layout := range clockLayouts {
		if t, err := time.Parse(layout, s); err == nil {
			return ofClock(t), nil
		}
	}
	return time.Time{}, errMoment
}

// firstUnixTime is the earliest time that a positive number stands for. One that would be an earlier time is a clock or
// a date without its signs: 1800, 20261224, 202612241800.
var firstUnixTime = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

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
