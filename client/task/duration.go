package task

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/big"
	"regexp"
	"strings"
	"time"
)

// Duration is a time.Duration that other languages can read. Use it in arguments and results that Python sees as a
// timedelta. A time.Duration itself is encoded as a number of nanoseconds, which Python refuses.
//
// The JSON form is that of ISO 8601, such as "PT1M30S". A number is read as seconds, but an integer of 1,000,000 or more is
// refused, because it may be a time.Duration. Python keeps only microseconds.
type Duration time.Duration

// String formats d as time.Duration does.
func (d Duration) String() string { return time.Duration(d).String() }

// MarshalJSON returns d in the form of ISO 8601.
func (d Duration) MarshalJSON() ([]byte, error) {
	text, left := []byte(`"P`), uint64(d)
	if d < 0 {
		text, left = []byte(`"-P`), -left
	}
	take := func(unit time.Duration, letter string) {
		if n := left / uint64(unit); n > 0 {
			text, left = fmt.Append(text, n, letter), left%uint64(unit)
		}
	}
	if take(day, "D"); left > 0 || d == 0 {
		text = append(text, 'T')
	}
	take(time.Hour, "H")
	if take(time.Minute, "M"); left > 0 || d == 0 {
		text = fmt.Appendf(text, "%d.%09d", left/1e9, left%1e9)
		text = append(bytes.TrimSuffix(bytes.TrimRight(text, "0"), []byte(".")), 'S')
	}
	return append(text, '"'), nil
}

const day = 24 * time.Hour

var (
	// In isoPattern, # stands for a number. Months are refused, but pydantic writes 365 days as a year.
	isoPattern = regexp.MustCompile(strings.ReplaceAll(
		`^([-+]?)P(?:#Y)?(?:#W)?(?:#D)?(?:T(?:#H)?(?:#M)?(?:#S)?)?$`, "#", `(\d{1,20}(?:\.\d{1,20})?)`))
	isoUnits           = []time.Duration{365 * day, 7 * day, day, time.Hour, time.Minute, time.Second}
	nanosecondsPattern = regexp.MustCompile(`^-?\d{7,}$`)
	secondsPattern     = regexp.MustCompile(`^-?\d{1,20}(\.\d{1,30})?([eE][-+]?\d{1,2})?$`)
)

// UnmarshalJSON accepts the form of ISO 8601 without months, and a number of seconds.
func (d *Duration) UnmarshalJSON(value []byte) error {
	var ns big.Rat
	add := func(number string, unit time.Duration) {
		if n, ok := new(big.Rat).SetString(number); ok {
			ns.Add(&ns, n.Mul(n, big.NewRat(int64(unit), 1)))
		}
	}
	var text string
	json.Unmarshal(value, &text) // leaves it empty for other values than strings
	switch parts := isoPattern.FindStringSubmatch(text); {
	case string(value) == "null":
		return nil
	case nanosecondsPattern.Match(value):
		return fmt.Errorf("%.40s may be seconds or the nanoseconds of a time.Duration: send a task.Duration, or seconds with a decimal point", value)
	case secondsPattern.Match(value):
		add(string(value), time.Second)
	case parts != nil && !strings.HasSuffix(text, "P") && !strings.HasSuffix(text, "T"):
		for i, unit := range isoUnits {
			add(parts[1]+parts[i+2], unit)
		}
	default:
		return fmt.Errorf(`%.40q is neither a duration such as "PT1M30S" nor a number of seconds`, value)
	}
	whole := new(big.Int).Quo(ns.Num(), ns.Denom())
	if !whole.IsInt64() {
		return fmt.Errorf("the duration %.40q exceeds 292 years", value)
	}
	*d = Duration(whole.Int64())
	return nil
}
