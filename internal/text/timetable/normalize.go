package timetable

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	cron "github.com/netresearch/go-cron"

	"github.com/leasemq/leasemq/internal/text/timetext"
)

// Normalize returns a cron expression and a zone in the form in which a schedule stores them. An empty zone means UTC.
// Normalize does not check its arguments, and reads no file.
//
// The form must not change between releases, because clients compare it with their own. It is never longer than a valid
// expression, so it fits into a record. Spellings that only help a reader belong in Display.
func Normalize(expression, zone string) (normalExpression, normalZone string) {
	if zone = timetext.ZoneName(zone); zone == "UTC" {
		zone = ""
	}
	typed := strings.Fields(expression)
	if fields := normalFields(typed); !slices.Equal(fields, typed) {
		expression = strings.Join(fields, " ")
	}
	return expression, zone
}

// Display returns a stored cron expression as lists show it: in its normal form, with plain spaces and with sat#3 for 6#3.
func Display(expression string) string {
	f := normalFields(strings.Fields(expression))
	if len(f) == len(fieldNames) {
		f[weekday] = withDayNames(f[weekday])
	}
	return rangeFromStar.ReplaceAllString(strings.Join(f, " "), "*")
}

// rangeFromStar matches a range such as *-5, whose end the parser ignores.
var rangeFromStar = regexp.MustCompile(`\*-\w*`)

func normalFields(typed []string) []string {
	f := slices.Clone(typed)
	if len(f) == 1 && strings.HasPrefix(f[0], "@") {
		f[0] = strings.ToLower(f[0])
	}
	if len(f) != len(fieldNames) {
		return f
	}
	f[minute] = withoutFullStep(f[minute], 0, 59)
	f[hour] = withStar(withoutFullStep(f[hour], 0, 23))
	f[month] = withoutFullStep(abbreviate(f[month], monthNames), 1, 12)
	f[weekday] = abbreviate(f[weekday], weekdayNames)
	return f
}

// withoutFullStep replaces a step that is as long as the field's range, as in */60, by the one value that it selects.
func withoutFullStep(field string, first, last int) string {
	from, to := strconv.Itoa(first), strconv.Itoa(last)
	span, step, _ := strings.Cut(field, "/")
	if step == strconv.Itoa(last-first+1) && (span == "*" || span == from || span == from+"-"+to) {
		return from
	}
	return field
}

// withStar spells a field that ranges over all hours with a star, so that it includes an hour that the clocks repeat.
func withStar(hours string) string {
	const allHours = 1<<24 - 1
	if strings.HasPrefix(hours, "*") {
		return hours
	}
	parsed, _ := parser.Parse("0 " + hours + " * * *")
	if spec, ok := parsed.(*cron.SpecSchedule); ok && spec.Hour&allHours == allHours {
		return "*"
	}
	if step, ok := strings.CutPrefix(hours, "0-23/"); ok {
		return "*/" + step
	}
	return hours
}

var (
	longName     = regexp.MustCompile(`[A-Za-z]{4,}`)
	weekdayNames = strings.Fields("sunday monday tuesday wednesday thursday friday saturday")
	monthNames   = strings.Fields("january february march april may june july august september october november december")
)

var countedDay = regexp.MustCompile(`\b0?[0-7]#`)

// withDayNames writes 6#3 as sat#3, because the systems that have this form number the days differently.
func withDayNames(weekdays string) string {
	return countedDay.ReplaceAllStringFunc(weekdays, func(day string) string {
		return weekdayNames[(day[len(day)-2]-'0')%7][:3] + "#"
	})
}

// abbreviate shortens names such as Monday and Sept to their first three letters.
func abbreviate(field string, names []string) string {
	return longName.ReplaceAllStringFunc(field, func(word string) string {
		lower := strings.ToLower(word)
		if slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, lower) }) {
			return lower[:3]
		}
		return word
	})
}
