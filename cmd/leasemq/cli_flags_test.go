package main

import (
	"io"
	"math"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/broker"
)

func TestParseDuration(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	for s, want := range map[string]time.Duration{
		"0": 0, "5m": 5 * time.Minute, "500ms": 500 * time.Millisecond, "1h30m": 90 * time.Minute, "1.5h": 90 * time.Minute, "-1s": -time.Second,
		"3us": 3 * time.Microsecond, "3µs": 3 * time.Microsecond, "7ns": 7, "1m0.5s": time.Minute + 500*time.Millisecond,
		"7d": 7 * day, "2D": 2 * day, "1w": 7 * day, "1d12h": 36 * time.Hour, "0.5d": 12 * time.Hour, "2 weeks": 14 * day,
		"5sec": 5 * time.Second, "5 s": 5 * time.Second, "90min": 90 * time.Minute, "1 Hour 30 Minutes": 90 * time.Minute, " 10secs ": 10 * time.Second,
		"250 msec": 250 * time.Millisecond, "1day": day, "3 hrs": 3 * time.Hour,
	} {
		if got, err := parseDuration(s); err != nil || got != want {
			t.Errorf("%q is %v, %v; want %v", s, got, err, want)
		}
	}
	for _, s := range []string{"", " ", "5", "s", "5x", "5M", "5 s 3", "1,5h", "1 month", "5m!", "--5s", "999999999h", "107000d", "5 5s", "five minutes"} {
		if got, err := parseDuration(s); err == nil {
			t.Errorf("%q is taken for %v", s, got)
		}
	}
}

func TestParseSize(t *testing.T) {
	t.Parallel()
	for s, want := range map[string]int64{
		"0": 0, "1048576": 1 << 20, "64KiB": 64 << 10, "64K": 64 << 10, "256MiB": 256 << 20, "1G": 1 << 30, "7B": 7,
		"10MB": 10 << 20, "1GB": 1 << 30, "64Mi": 64 << 20, "64m": 64 << 20, "10mb": 10 << 20, "64 MB": 64 << 20, "2tb": 2 << 40, "1.5G": 3 << 29, "0.1K": 102,
		"9007199254740993": 1<<53 + 1, "9223372036854775807": math.MaxInt64,
	} {
		if got, err := parseSize(s); err != nil || got != want {
			t.Errorf("%q is %v, %v; want %v", s, got, err, want)
		}
	}
	for _, s := range []string{"", "M", "1X", "-1", "-1M", "+1", "1.5", "1.2.3G", ".", "1e3", "0x10", "1/2", "8388608T", "9223372036854775808", "1Mbit", "1 M B", "1bb", "1,000"} {
		if got, err := parseSize(s); err == nil {
			t.Errorf("%q is taken for %v", s, got)
		}
	}
	for size, want := range map[byteSize]string{0: "0", 1: "1", 1 << 10: "1KiB", 3 << 20: "3MiB", 5 << 30: "5GiB", 1 << 40: "1TiB", 1<<20 + 1: "1048577"} {
		if got := size.String(); got != want {
			t.Errorf("%d is shown as %s, not as %s", int64(size), got, want)
		}
	}
}

// In Berlin clocks go from 02:00 to 03:00 on 2026-03-29, and from 03:00 back to 02:00 on 2026-10-25.
func TestParseMoment(t *testing.T) {
	t.Parallel()
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	const winter, summer = "2026-12-24T12:00:00+01:00", "2026-07-01T12:00:00+02:00"
	for _, x := range []struct{ now, typed, want string }{
		{winter, "2026-12-24T18:00:00Z", "2026-12-24T18:00:00Z"},
		{winter, "2026-12-24T18:00:00.25+02:00", "2026-12-24T16:00:00.25Z"},
		{winter, "2026-12-24T18:00+0200", "2026-12-24T16:00:00Z"},
		{winter, "2026-12-24 18:00:00 +0200", "2026-12-24T16:00:00Z"},
		{winter, "2026-12-24 18:00:00", "2026-12-24T17:00:00Z"},
		{winter, "2026-12-24 18:00", "2026-12-24T17:00:00Z"},
		{winter, "2026-12-24T18:00", "2026-12-24T17:00:00Z"},
		{winter, "2026-12-24", "2026-12-23T23:00:00Z"},
		{winter, "2026-07-24", "2026-07-23T22:00:00Z"},
		{winter, " 18:00 ", "2026-12-24T17:00:00Z"},
		{winter, "12:00", "2026-12-25T11:00:00Z"},
		{winter, "9:30:15", "2026-12-25T08:30:15Z"},
		{summer, "18:00", "2026-07-01T16:00:00Z"},

		{winter, "1798135200", "2026-12-24T18:00:00Z"},
		{winter, "1798135200123", "2026-12-24T18:00:00.123Z"},
		{winter, "1798135200123456", "2026-12-24T18:00:00.123456Z"},
		{winter, "1798135200123456789", "2026-12-24T18:00:00.123456789Z"},
		{winter, "99999999999", "5138-11-16T09:46:39Z"},
		{winter, "946684800", "2000-01-01T00:00:00Z"},
		{winter, "946684800000", "2000-01-01T00:00:00Z"},
		{winter, "0", "1970-01-01T00:00:00Z"},
		{winter, "-1", "1969-12-31T23:59:59Z"},

		// A time that the clocks skip is as long after midnight as if they did not; of two it is the first.
		{winter, "2026-03-29 02:30", "2026-03-29T01:30:00Z"},
		{winter, "2026-10-25 02:30", "2026-10-25T00:30:00Z"},
		{winter, "2026-03-29 01:59", "2026-03-29T00:59:00Z"},
		{winter, "2026-03-29 03:00", "2026-03-29T01:00:00Z"},
		{winter, "2026-10-25 03:00", "2026-10-25T02:00:00Z"},
		{"2026-03-28T12:00:00+01:00", "02:30", "2026-03-29T01:30:00Z"},
		{"2026-10-24T12:00:00+02:00", "02:30", "2026-10-25T00:30:00Z"},
		{"2026-10-25T02:40:00+02:00", "02:30", "2026-10-25T01:30:00Z"},
		{"2026-10-25T02:40:00+01:00", "02:30", "2026-10-26T01:30:00Z"},
		{"2026-10-24T18:30:00+02:00", "18:00", "2026-10-25T17:00:00Z"},
	} {
		now, err := time.Parse(time.RFC3339, x.now)
		if err != nil {
			t.Fatal(err)
		}
		got, err := parseMoment(x.typed, now.In(berlin))
		if err != nil || got.UTC().Format(time.RFC3339Nano) != x.want {
			t.Errorf("at %s %q is %v, %v; want %s", x.now, x.typed, got.UTC(), err, x.want)
		}
	}
	for _, s := range []string{"", "tomorrow", "24.12.2026", "12/24/2026", "2026-13-01", "2026-02-30", "25:00", "2026-12-24T", "1798135200.5", "18", "1800", "20261224", "202612241800",
		"946684799"} {
		if got, err := parseMoment(s, time.Now()); err == nil {
			t.Errorf("%q is taken for %v", s, got)
		}
	}
	now := time.Date(2026, 10, 25, 0, 40, 0, 0, time.UTC).In(berlin) // 02:40, for the first time
	for typed, want := range map[string]string{
		"02:30": "2026-10-25T00:30:00Z", "12:00": "2026-10-24T10:00:00Z", "2026-10-25": "2026-10-24T22:00:00Z",
	} {
		if got, err := parsePastMoment(typed, now); err != nil || got.UTC().Format(time.RFC3339) != want {
			t.Errorf("%q of the past is %v, %v; want %s", typed, got, err, want)
		}
	}
}

func TestPercentage(t *testing.T) {
	t.Parallel()
	for typed, want := range map[string]watermarkFlag{"90": 90, "90%": 90, " 5 % ": 5, "0": 0, "100%": 100, "auto": broker.AutoWatermark} {
		var p watermarkFlag
		if err := p.Set(typed); err != nil || p != want {
			t.Errorf("%q is %d, %v; want %d", typed, p, err, want)
		}
	}
	for _, typed := range []string{"", "%", "101", "-1%", "0.9", "90%%"} {
		if err := new(watermarkFlag).Set(typed); err == nil {
			t.Errorf("%q is taken", typed)
		}
	}
}

// Every flag of every command that takes a duration, a size or an address takes what people type.
func TestFlagsTakeWhatPeopleType(t *testing.T) {
	t.Parallel()
	typed := map[string]string{"duration": "2 days", "duration|forever": "2 days", "SIZE": "64kb", "HOST:PORT": "localhost"}
	met := map[string]int{}
	var walk func(*cobra.Command)
	walk = func(c *cobra.Command) {
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			kind := f.Value.Type()
			if value := typed[kind]; value != "" && !c.Hidden {
				if met[kind]++; f.Value.Set(value) != nil {
					t.Errorf("%s --%s does not take %q", c.CommandPath(), f.Name, value)
				}
			}
		})
		for _, sub := range c.Commands() {
			walk(sub)
		}
	}
	walk((&app{stdout: io.Discard, stderr: io.Discard}).rootCommand())
	for kind := range typed {
		if met[kind] == 0 {
			t.Errorf("there is no flag for a %s", kind)
		}
	}
}

func TestCreateAndDeleteCanBeRepeated(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		for _, kind := range []string{"topic", "group"} {
			wantAll(t, at(t, b, "", kind, "create", "x", "--if-not-exists").stdout, "x created")
			wantAll(t, at(t, b, "", kind, "create", "x", "--if-not-exists").stdout, "x exists")
			fails(t, exitError, "exists", kind, "create", "x", "--addr", b.Addr)
			wantAll(t, at(t, b, "", kind, "delete", "x", "--if-exists").stdout, "x deleted")
			wantAll(t, at(t, b, "", kind, "delete", "x", "--if-exists").stdout, "x not found")
		}
		at(t, b, "", "group", "create", "g")
		at(t, b, "", "group", "create", "g", "--if-not-exists", "--topic", "t")
		wantAll(t, at(t, b, "", "group", "show", "g").stdout, "\nt ")
	})
}

func TestCommandsShareOneTimeParser(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		at(t, b, "", "send", "--topic", "t", "x")
		popAll(t, b, "g")
		for _, to := range []string{"2h", "2h ago", "2020-12-27 18:00 UTC", "2020-12-27 18:00 +01:00"} {
			wantAll(t, at(t, b, "", "group", "reset", "g", "--to", to, "--dry-run").stdout, "1 message comes again")
			wantAll(t, at(t, b, "", "actions", "--since", to).stdout, "topic create")
		}
		at(t, b, "", "send", "--topic", "t", "--at", "in 2h", "x")
		wantAll(t, at(t, b, "", "delay", "list", "--topic", "t", "--from", "1h").stderr, "1 of 1")
		wantAll(t, at(t, b, "", "delay", "list", "--topic", "t", "--from", "3h").stderr, "0 of 1")
	})
}
