package protocol

import (
	"fmt"
	"strconv"
	"strings"
)

const (
	// DefaultRatePerMs is the period of a rate that names none.
	DefaultRatePerMs = 1000
	// MaxKeyRatePerMs is the longest period of a key's rate. It bounds how long the broker remembers an idle key.
	MaxKeyRatePerMs = 60 * 60 * 1000

	maxBurst = 1_000_000
)

// Period returns the rule that holds the period of x, or nil if x is neither a rate nor a budget.
func (x *Rule) Period() *Rule {
	switch x.Flag {
	case "max-rate":
		return RuleNumbered(29)
	case "max-key-rate":
		return RuleNumbered(32)
	case "budget":
		return RuleNumbered(38)
	case "key-budget":
		return RuleNumbered(40)
	}
	return nil
}

// IsBudget reports whether x is the budget of the group or that of its keys.
func (x *Rule) IsBudget() bool { return x.Flag == "budget" || x.Flag == "key-budget" }

// CheckBudgetPeriods returns an error if r has a budget without its period. It is meant for the rules as a user
// has written them: the default period of a second would let 60 times a limit per minute through.
func (r GroupRules) CheckBudgetPeriods() error {
	r = r.normalized()
	for i := range Rules {
		if x := &Rules[i]; x.IsBudget() && x.get(&r) != 0 && x.Period().get(&r) == 0 {
			return fmt.Errorf("the %s of %d has no period: write it like %[2]d/m, or also set %s",
				x.Flag, x.get(&r), x.Period().Flag)
		}
	}
	return nil
}

// CheckPeriods returns a *RequestError if r has a period for the group's rate, but only a rate per key. It is meant for
// a complete set of rules. It is not part of Validate, because an update may rely on the group's rate, and stored groups
// may have this combination.
func (r GroupRules) CheckPeriods() error {
	if r = r.normalized(); r.MaxKeyRate == 0 || r.MaxRate != 0 || !IsLongPeriod(r.RatePerMs) {
		return nil
	}
	return invalid(0, "rate-per is the period of max-rate, which is not set, and does not apply to max-key-rate: "+
		"write the rate per key as %s, and leave rate-per at 1s", TextOfRate(r.MaxKeyRate, r.RatePerMs))
}

// IsLongPeriod reports whether the period of a rate is set, and is longer than the default.
func IsLongPeriod(perMs uint32) bool { return perMs > DefaultRatePerMs }

// TextOfRate formats a rate as the commands read it, for example 20/m or 5/10s. A rate per second is a plain number.
func TextOfRate(starts, perMs uint32) string {
	text := strconv.FormatUint(uint64(starts), 10)
	if !IsLongPeriod(perMs) {
		return text
	}
	period := TextOfMs(uint64(perMs))
	if period == "1m" || period == "1h" {
		period = strings.TrimPrefix(period, "1")
	}
	return text + "/" + period
}

// TextOfBudget is like TextOfRate, but always names the period.
func TextOfBudget(units, perMs uint32) string {
	if !IsLongPeriod(perMs) {
		return TextOfRate(units, perMs) + "/s"
	}
	return TextOfRate(units, perMs)
}
