package timetable

import (
	"go/build"
	"slices"
	"strings"
	"testing"
	"time"

	cron "github.com/netresearch/go-cron"
)

func ms(t *testing.T, text string) int64 {
	t.Helper()
	at, err := time.Parse("2006-01-02 15:04 -0700", text)
	if err != nil {
		t.Fatal(err)
	}
	return at.UnixMilli()
}

func TestTicks(t *testing.T) {
	const berlin = "Europe/Berlin"
	for name, c := range map[string]struct {
		cron, zone string
		everyMs    uint64
		times      []string // the start, and then consecutive ticks
	}{
		"a local time that does not exist runs an hour later": {"30 2 * * *", berlin, 0, []string{
			"2027-03-27 00:00 +0100", "2027-03-27 02:30 +0100", "2027-03-28 03:30 +0200", "2027-03-29 02:30 +0200"}},
		"a local time that occurs twice runs once": {"30 2 * * *", berlin, 0, []string{
			"2027-10-30 00:00 +0200", "2027-10-30 02:30 +0200", "2027-10-31 02:30 +0200", "2027-11-01 02:30 +0100"}},
		"fixed times are not repeated": {"0,10 2-3 * * *", berlin, 0, []string{
			"2027-10-31 00:00 +0200", "2027-10-31 02:00 +0200", "2027-10-31 02:10 +0200", "2027-10-31 03:00 +0100"}},
		"a step keeps its pace in a range of hours": {"*/30 0-5 * * *", berlin, 0, []string{
			"2027-10-31 02:00 +0200", "2027-10-31 02:30 +0200", "2027-10-31 02:00 +0100", "2027-10-31 02:30 +0100"}},
		"so does an even list": {"15,45 0-5 * * *", berlin, 0, []string{
			"2027-10-31 02:15 +0200", "2027-10-31 02:45 +0200", "2027-10-31 02:15 +0100", "2027-10-31 02:45 +0100"}},
		"every time in the gap runs": {"5,10 1,2 * * *", berlin, 0, []string{
			"2027-03-28 01:07 +0100", "2027-03-28 01:10 +0100", "2027-03-28 03:05 +0200", "2027-03-28 03:10 +0200"}},
		"a distant tick comes again in the repeated hour": {"*/30 2 31 10 *", berlin, 0, []string{
			"2027-01-01 00:00 +0100", "2027-10-31 02:00 +0200", "2027-10-31 02:30 +0200", "2027-10-31 02:00 +0100",
			"2027-10-31 02:30 +0100", "2028-10-31 02:00 +0100"}},
		"a distant tick moves out of the gap": {"30 2 * mar sun#L", berlin, 0, []string{
			"2026-06-01 00:00 +0200", "2027-03-28 03:30 +0200", "2028-03-26 03:30 +0200"}},
		"the end of a leap year without listed changes": {"0 12 * * *", berlin, 0, []string{
			"2040-12-30 13:00 +0100", "2040-12-31 12:00 +0100", "2041-01-01 12:00 +0100"}},
		"every hour includes the repeated one": {"30 * * * *", berlin, 0, []string{
			"2027-10-31 02:00 +0200", "2027-10-31 02:30 +0200", "2027-10-31 02:30 +0100", "2027-10-31 03:30 +0100"}},
		"so does @hourly": {"@hourly", berlin, 0, []string{
			"2027-10-31 01:30 +0200", "2027-10-31 02:00 +0200", "2027-10-31 02:00 +0100", "2027-10-31 03:00 +0100"}},
		"every hour does not double the one after the gap": {"30 * * * *", berlin, 0, []string{
			"2027-03-28 01:00 +0100", "2027-03-28 01:30 +0100", "2027-03-28 03:30 +0200", "2027-03-28 04:30 +0200"}},
		"a midnight that does not exist": {"@daily", "America/Havana", 0, []string{
			"2024-03-09 12:00 -0500", "2024-03-10 01:00 -0400", "2024-03-11 00:00 -0400"}},
		"a midnight that occurs twice": {"@daily", "America/Havana", 0, []string{
			"2024-11-02 12:00 -0400", "2024-11-03 00:00 -0400", "2024-11-04 00:00 -0500"}},
		"clocks that change by half an hour": {"45 1 * * *", "Australia/Lord_Howe", 0, []string{
			"2024-04-07 00:00 +1100", "2024-04-07 01:45 +1100", "2024-04-08 01:45 +1030"}},
		"either day field may match": {"0 0 13 * fri", "", 0, []string{
			"2027-01-05 00:00 +0000", "2027-01-08 00:00 +0000", "2027-01-13 00:00 +0000", "2027-01-15 00:00 +0000"}},
		"both must match if one begins with a star": {"0 0 */2 * fri", "", 0, []string{
			"2027-01-02 00:00 +0000", "2027-01-15 00:00 +0000", "2027-01-29 00:00 +0000"}},
		"the last day of the month": {"0 0 L * *", "UTC", 0, []string{
			"2028-01-15 00:00 +0000", "2028-01-31 00:00 +0000", "2028-02-29 00:00 +0000"}},
		"leap days are up to eight years apart": {"0 0 29 2 *", "", 0, []string{
			"2095-01-01 00:00 +0000", "2096-02-29 00:00 +0000", "2104-02-29 00:00 +0000"}},
		"a range of all hours includes the repeated one": {"*/30 0-23 * * *", "europe/berlin", 0, []string{
			"2027-10-31 02:00 +0200", "2027-10-31 02:30 +0200", "2027-10-31 02:00 +0100", "2027-10-31 02:30 +0100"}},
		"so does such a range with a step": {"0 0-23/2 * * *", berlin, 0, []string{
			"2027-10-31 01:00 +0200", "2027-10-31 02:00 +0200", "2027-10-31 02:00 +0100", "2027-10-31 04:00 +0100"}},
		"full names": {"0 9 * January,Sept Monday-Tues", "GMT", 0, []string{
			"2027-01-25 00:00 +0000", "2027-01-25 09:00 +0000", "2027-01-26 09:00 +0000", "2027-09-06 09:00 +0000"}},
		"the first Monday": {"0 9 * * mon#1", "utc", 0, []string{
			"2027-01-01 00:00 +0000", "2027-01-04 09:00 +0000", "2027-02-01 09:00 +0000", "2027-03-01 09:00 +0000"}},
		"7 is Sunday when it is counted too": {"0 9 * * 7#1,7#L", "", 0, []string{
			"2027-01-01 00:00 +0000", "2027-01-03 09:00 +0000", "2027-01-31 09:00 +0000"}},
		"a range from a star has no end": {"*-30/20 *-5 * * *", "", 0, []string{
			"2027-01-01 06:30 +0000", "2027-01-01 06:40 +0000", "2027-01-01 07:00 +0000"}},
		"the last Friday": {"0 9 * * Friday#L", "", 0, []string{
			"2027-01-01 00:00 +0000", "2027-01-29 09:00 +0000", "2027-02-26 09:00 +0000"}},
		"steps as long as their fields": {"*/60 */24 1 */12 *", "Singapore", 0, []string{
			"2027-01-02 00:00 +0800", "2028-01-01 00:00 +0800", "2029-01-01 00:00 +0800"}},
		"an interval counts from 1970": {"", "", 600_000, []string{
			"2027-01-01 12:03 +0000", "2027-01-01 12:10 +0000", "2027-01-01 12:20 +0000"}},
	} {
		t.Run(name, func(t *testing.T) {
			table, err := New(c.cron, c.zone, c.everyMs)
			if err != nil {
				t.Fatal(err)
			}
			first := ms(t, c.times[1])
			for i, text := range c.times[1:] {
				previous, tick := ms(t, c.times[i]), ms(t, text)
				for _, from := range []int64{previous, previous + 999, tick - 1} {
					if got := table.Next(from); got != tick {
						t.Errorf("after %v comes %v, want %s", time.UnixMilli(from).UTC(), time.UnixMilli(got).UTC(), text)
					}
				}
				// After downtime the same ticks count, whenever the broker comes back.
				for _, now := range []int64{tick, tick + 999, table.Next(tick) - 1} {
					if got, missed := table.Newest(first, now); got != tick || missed != uint64(i) {
						t.Errorf("at %v the newest is %v after %d missed, want %s after %d",
							time.UnixMilli(now).UTC(), time.UnixMilli(got).UTC(), missed, text, i)
					}
				}
			}
		})
	}
}

// cronieTicks returns the ticks from start to end by the rule of cronie. A job with a star at the beginning of its minute
// or hour field runs whenever the local time matches, and any other job does not run again at a repeated time.
//
// Skipped times differ on purpose. cronie runs them at once, and only for jobs without such a star. A Timetable moves
// them by the length of the gap, for all jobs that name their hours.
func cronieTicks(t *testing.T, expression string, start, end time.Time) (ticks []int64) {
	parsed, err := parser.Parse(expression)
	if err != nil {
		t.Fatal(err)
	}
	spec, fields := parsed.(*cron.SpecSchedule), strings.Fields(expression)
	wild := fields[minute][0] == '*' || fields[hour][0] == '*'
	matches := func(local time.Time) bool {
		return spec.Minute>>local.Minute()&1 == 1 && spec.Hour>>local.Hour()&1 == 1
	}
	const step = 5 * time.Minute
	var latest time.Time
	for at := start; at.Before(end); at = at.Add(step) {
		_, offset := at.Zone()
		local := at.UTC().Add(time.Duration(offset) * time.Second)
		for skipped := latest.Add(step); fields[hour][0] != '*' && at != start && skipped.Before(local); skipped = skipped.Add(step) {
			if matches(skipped) {
				ticks = append(ticks, at.Add(skipped.Sub(latest)-step).UnixMilli())
			}
		}
		if matches(local) && (wild || local.After(latest)) {
			ticks = append(ticks, at.UnixMilli())
		}
		if local.After(latest) {
			latest = local
		}
	}
	slices.Sort(ticks)
	return slices.Compact(ticks)
}

func TestTicksOfAYearFollowCronie(t *testing.T) {
	for _, name := range []string{"Europe/Berlin", "America/New_York", "America/Havana", "America/Santiago", "Australia/Lord_Howe"} {
		for _, expression := range []string{
			"*/30 0-5 * * *", "*/20 1-3,22-23 * * *", "*/15 2 * * *", "30 * * * *", "30 2 * * *", "45 1 * * *", "0 0 * * *",
			"30 23 * * *", "0 0-5 * * *", "5,10 1,2 * * *",
		} {
			table, err := New(expression, name, 0)
			if err != nil {
				t.Fatal(err)
			}
			start := time.Date(2027, 1, 1, 0, 0, 0, 0, table.zone)
			at := start.UnixMilli() - 1
			for _, want := range cronieTicks(t, expression, start, start.AddDate(1, 0, 0)) {
				if at = table.Next(at); at != want {
					t.Errorf("%q ticks at %v, want %v", expression, time.UnixMilli(at).In(table.zone), time.UnixMilli(want).In(table.zone))
					break
				}
			}
		}
	}
}

// countedSchedule counts the searches for a tick.
type countedSchedule struct {
	cron.Schedule
	searches int
}

func (s *countedSchedule) Next(after time.Time) time.Time {
	s.searches++
	return s.Schedule.Next(after)
}

func TestDistantTickIsNotSearchedAgainAtEachChangeOfTheClocks(t *testing.T) {
	table, err := New("0 9 * feb mon#5", "Europe/Berlin", 0)
	if err != nil {
		t.Fatal(err)
	}
	spec := &countedSchedule{Schedule: table.spec}
	table.spec = spec
	if got := table.Next(ms(t, "2027-01-01 00:00 +0100")); got != ms(t, "2044-02-29 09:00 +0100") || spec.searches > 2 {
		t.Errorf("found %v in %d searches", time.UnixMilli(got).UTC(), spec.searches)
	}
}

func TestNewestAfterALongGap(t *testing.T) {
	table, err := New("* * * * *", "", 0)
	if err != nil {
		t.Fatal(err)
	}
	now := ms(t, "2099-01-01 00:00 +0000")
	if tick, missed := table.Newest(ms(t, "2027-01-01 00:00 +0000"), now+59_999); tick != now || missed != MaxMissed {
		t.Errorf("tick %v after %d missed", time.UnixMilli(tick).UTC(), missed)
	}
}

func TestErrorsNameTheCause(t *testing.T) {
	for _, c := range [][3]string{
		{"", "", "needs a cron expression or an interval"},
		{" ", "", "needs 5 fields, but has 0"},
		{"daily", "", "needs 5 fields, but has 1"},
		{"0 30 2 * * *", "", "has 6 fields, but needs 5"},
		{"0 9 1, 15 * *", "", `has a space in "1, 15", which starts a new field: write 1,15`},
		{"0 9 * * mon - fri", "", "write mon-fri"},
		{"0, 20, 40 * * * *", "", "write 0,20,40"},
		{"0 9 * * * /usr/bin/backup --all", "", `has "/usr/bin/backup" after its 5 fields; leave out the command`},
		{"0 9 * * * root backup", "", `has "root" after its 5 fields`},
		{"0 9 * * * # nightly", "", `has "#" after its 5 fields`},
		{"0 9 * * * /2", "", "write */2"},
		{"0 9 1 - 5 * mon", "", "write 1-5"},
		{"0 0 9 * * Monday", "", "has 6 fields, but needs 5"},
		{"0 15 10 ? * 6#3", "", "Quartz and AWS count Sunday as 1"},
		{"0 15 10 ? * 2-6 2030", "", "Quartz and AWS count Sunday as 1"},
		{"0 9 * * mon\u2011fri", "", "contains U+2011 '\u2011', which is not ASCII"},
		{"0 9 * * *\u200b", "", "contains U+200B, which is not ASCII"},
		{"0 9 * * 1-5#2", "", `"1-5" is not a value of that field`},
		{"*/90 * * * *", "", "minute field: a step must be shorter than its range; use an interval"},
		{"0 9 * * 5L", "", "the last Friday of a month is fri#L"},
		{"0 9 15W * *", "", "W, the nearest weekday, is not supported"},
		{"H 9 * * *", "", "H, a random value, is not supported"},
		{"0 9 * * mun", "", `"mun" is not a value of that field`},
		{"0 9 * * mon#6", "", "in its day of week field"},
		{"60 * * * *", "", "in its minute field"},
		{"*/0 * * * *", "", "in its minute field"},
		{"0 24 * * *", "", "in its hour field"},
		{"0 0 0 * *", "", "in its day of month field"},
		{"0 0 * 13 *", "", "in its month field"},
		{"0 0 * * funday", "", "in its day of week field"},
		{"0 0 30 2 *", "", "never fires"},
		{"0 0 31 4,6 *", "", "never fires"},
		{"@every 1m", "", "use an interval"},
		{"@reboot", "", "is not one of @hourly"},
		{"TZ=UTC", "", "contains a time zone"},
		{"CRON_TZ=Europe/Berlin 0 0 * * *", "", "contains a time zone"},
		{"@daily", "Europe/Berln", `"Europe/Berln" is unknown`},
		{"@daily", "Local", "depends on the broker's machine"},
		{"@daily", "localtime", "is unknown"},
		{"@daily", "EST", "IANA name"},
		{"@daily", "Europe/../UTC", "is unknown"},
	} {
		if _, err := New(c[0], c[1], 0); err == nil || !strings.Contains(err.Error(), c[2]) {
			t.Errorf("%q in zone %q: %v, want %q", c[0], c[1], err, c[2])
		}
	}
}

// A test cannot hide the machine's zone files from package time, so this one checks for the embedded copy.
func TestZonesAreEmbedded(t *testing.T) {
	pkg, err := build.ImportDir(".", 0)
	if err != nil || !slices.Contains(pkg.Imports, "time/tzdata") {
		t.Errorf("a machine without zone files would know no zones: %v", err)
	}
}

// Nodes of older releases read the stored form, so it must use only the syntax that they know.
func TestNormalize(t *testing.T) {
	for _, c := range [][4]string{
		{"0  9 * * MON", "Europe/Berlin", "0  9 * * MON", "Europe/Berlin"},
		{"0 9 * March Monday", "america/new york", "0 9 * mar mon", "America/New_York"},
		{"*/60 */24 * * *", "GMT", "0 0 * * *", ""},
		{"*/20 0-11,12-23 * * *", "Singapore", "*/20 * * * *", "Asia/Singapore"},
		{"*/20 0-22 * * *", "", "*/20 0-22 * * *", ""},
		{"@Daily", "UTC", "@daily", ""},
		{"0\u00a09 * * 6#3", "", "0\u00a09 * * 6#3", ""},
	} {
		if expression, zone := Normalize(c[0], c[1]); expression != c[2] || zone != c[3] {
			t.Errorf("%q in %q is stored as %q in %q", c[0], c[1], expression, zone)
		}
	}
}

func TestDisplay(t *testing.T) {
	for stored, want := range map[string]string{
		"0\u00a09 *\u202f* *": "0 9 * * *",
		"0 0-23 * * 6#3,7#L":  "0 * * * sat#3,sun#L",
		"@daily":              "@daily",
		"*-30/5 *-5 * * 1-5":  "*/5 * * * 1-5",
	} {
		if got := Display(stored); got != want {
			t.Errorf("%q is shown as %q, want %q", stored, got, want)
		}
	}
}
