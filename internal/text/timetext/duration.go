package timetext

import (
	"errors"
	"regexp"
	"strings"
	"time"

	"github.com/xhit/go-str2duration/v2"
)

// ErrDuration is the error for a text that is not a duration.
var ErrDuration = errors.New("a duration like 500ms, 90s, 5min, 2h30m or 7d is needed")

var (
	quantities = regexp.MustCompile(`([0-9.]+)\s*([^0-9.\s]+)\s*`)

	// shortUnits are the spellings of the units of a duration.
	shortUnits = map[string]string{}
)

func init() {
	for short, names := range map[string]string{
		"ns": "ns nsec nanosecond nanoseconds",
		"us": "us µs μs usec microsecond microseconds",
		"ms": "ms msec msecs millisecond milliseconds",
		"s":  "s sec secs second seconds",
		"m":  "m min mins minute minutes",
		"h":  "h hr hrs hour hours",
		"d":  "d day days",
		"w":  "w wk week weeks",
	} {
		for _, name := range strings.Fields(names) {
			shortUnits[name] = short
		}
	}
}

// Duration reads a duration as time.ParseDuration does, and besides with days, weeks, names of units, and spaces:
// 7d, 5sec, 90min, "1 day 6 hours". Capital letters are as good as small ones, but for an M alone: it may mean months.
func Duration(s string) (time.Duration, error) {
	short := quantities.ReplaceAllStringFunc(strings.TrimSpace(s), func(q string) string {
		part := quantities.FindStringSubmatch(q)
		unit := part[2]
		if name, known := shortUnits[strings.ToLower(unit)]; known && unit != "M" {
			unit = name
		}
		return part[1] + unit
	})
	d, err := str2duration.ParseDuration(short)
	if err != nil {
		return 0, ErrDuration
	}
	return d, nil
}

// Rate splits a rate such as 100/m, 5/30s or "1000 per day" into its count and its period. A text without a period is
// returned as the count, with a period of 0. The count is not checked.
func Rate(s string) (count string, per time.Duration, err error) {
	count, period, ok := strings.Cut(strings.Replace(s, " per ", "/", 1), "/")
	if !ok {
		return s, 0, nil
	}
	if per, err = Duration(period); err != nil {
		per, err = Duration("1" + period)
	}
	if err != nil || per < time.Second || per%time.Millisecond != 0 {
		return "", 0, errors.New("a rate like 100/s, 100/m or 100/12h is needed, with a period of at least a second")
	}
	return strings.TrimSpace(count), per, nil
}

// Seconds returns d in seconds, for JSON. Unlike d.Seconds, it rounds only once, so that 1118 ms is not printed as
// 1.1179999999999999.
func Seconds(d time.Duration) float64 { return float64(d) / float64(time.Second) }
