package timetext

import (
	"errors"
	"testing"
	"time"
)

func TestZonesAndRelativeTimes(t *testing.T) {
	now := time.Date(2026, 12, 24, 12, 0, 0, 0, time.FixedZone("", 2*3600)) // 10:00 UTC
	for _, x := range []struct{ typed, future, past string }{
		{"2h", "12-24 12:00", "12-24 08:00"},
		{"1 day", "12-25 10:00", "12-23 10:00"},
		{"9:00 UTC", "12-25 09:00", "12-24 09:00"},
		{"18:00+01:00", "12-24 17:00", "12-23 17:00"},
		{"2h ago", "12-24 08:00", ""},
		{"90 minutes ago", "12-24 08:30", ""},
		{"-2h", "12-24 08:00", ""},
		{"in 2 hours", "12-24 12:00", ""},
		{"+2h", "12-24 12:00", ""},
		{"now", "12-24 10:00", ""},
		{"2026-12-27 18:00 UTC", "12-27 18:00", ""},
		{"2026-12-27 18:00 +01:00", "12-27 17:00", ""},
		{"2026-12-27 18:00:00+01", "12-27 17:00", ""},
		{"2026-12-27 18:00:00.5 +0100 CET", "12-27 17:00", ""},
		{"2026-12-27 18:00 GMT-5", "12-27 23:00", ""},
		{"2026-12-27 18:00 Asia/Kolkata", "12-27 12:30", ""},
		{"2026-12-27t18:00:00z", "12-27 18:00", ""},
		{"2026-12-27 UTC", "12-27 00:00", ""},
		{"9:30 PM", "12-24 19:30", "12-23 19:30"},
		{"12am UTC", "12-25 00:00", "12-24 00:00"},
		{"2026-12-27 12:05:10 p.m. europe/berlin", "12-27 11:05", ""},
		{"2026-12-27 6pm Singapore", "12-27 10:00", ""},
		{"2026/12/7 8:00", "12-07 06:00", ""},
	} {
		if x.past == "" {
			x.past = x.future
		}
		future, err1 := Future(x.typed, now)
		past, err2 := Past(x.typed, now)
		const layout = "01-02 15:04"
		if err1 != nil || err2 != nil || future.UTC().Format(layout) != x.future || past.UTC().Format(layout) != x.past {
			t.Errorf("%q: %v, %v and %v, %v; want %s and %s", x.typed, future, err1, past, err2, x.future, x.past)
		}
	}
	for _, typed := range []string{
		"ago", "in", "-", "in 2h ago", "--2h", "2 ago", "UTC", "2026-12-27 18:00 CST", "2026-12-27 18:00 +25:00",
		"2026-12-27 18:00 +01:60", "2026-12-27 18:00 pm", "0:30 am", "pm", "2026-12-27 18", "2026-12-27 18:00 ../etc", "2026-12-2718:00",
	} {
		if got, err := Future(typed, now); !errors.Is(err, ErrMoment) {
			t.Errorf("%q: %v, %v", typed, got, err)
		}
	}
}
