package protocol

import "slices"

// The fixed layout of group rules (GroupRules.Append) cannot grow. Further rules follow at the end of a request or an
// answer, as a list of numbers and values. Rules that are zero are omitted, and so is an empty list. A client that sets
// none of them therefore sends a body that every version understands.

// lastInLayout is the number of the last rule that has a field in the fixed layout.
const lastInLayout = 16

// laterRules returns the rules that are encoded in the list.
func laterRules() []Rule { return Rules[lastInLayout:] }

// Known returns r without the rules that a connection with the given version and features cannot carry.
func (r GroupRules) Known(version uint8, features uint64) GroupRules {
	if version < 2 {
		r.KeyRatePerMs = 0
	}
	if version < 3 {
		r.KeepResultsMs, r.MaxRunning = 0, 0
		r.Burst, r.KeyBurst = 0, 0
		r.Budget, r.BudgetPerMs, r.KeyBudget, r.KeyBudgetPerMs = 0, 0, 0, 0
	}
	if features&FeatureRuleList == 0 {
		clearRules(&r, laterRules())
	}
	return r
}

// WithLaterDefaults returns r with defaults for the zero rules beyond the fixed layout. It is for rules that were
// stored before those rules existed.
func (r GroupRules) WithLaterDefaults() GroupRules {
	for _, x := range laterRules() {
		if x.get(&r) == 0 {
			x.set(&r, x.Default)
		}
	}
	return r
}

func clearRules(m *GroupRules, rules []Rule) {
	for i := range rules {
		rules[i].set(m, 0)
	}
}

func appendRuleList(dst []byte, m *GroupRules, rules []Rule) []byte {
	n := 0
	for i := range rules {
		if rules[i].get(m) != 0 {
			n++
		}
	}
	if n == 0 {
		return dst
	}
	dst = appendCount(dst, n)
	for i := range rules {
		if x := &rules[i]; x.get(m) != 0 {
			dst = appendU64(append(dst, x.Number), x.get(m))
		}
	}
	return dst
}

// ruleList reads the optional list of rules at the end of a body. An unknown rule is an error if strict is set, as it
// is for a request. Otherwise it is skipped.
func (r *reader) ruleList(m *GroupRules, rules []Rule, strict bool) {
	r.list = ""
	clearRules(m, rules)
	if len(r.b) == 0 {
		return
	}
	const list = "later rules"
	n, last := r.count(list, 9, 0), uint8(0)
	if n == 0 {
		r.fail(Invalid, list, 0, "is present but empty")
	}
	for i := range n {
		r.entry(list, i)
		number, value := r.u8("number"), r.u64("value")
		if number <= last || value == 0 { // so that each list has exactly one encoding
			r.fail(Invalid, "number", uint64(number), "rule %d is zero, or is out of order after rule %d", number, last)
		}
		last = number
		j := slices.IndexFunc(rules, func(x Rule) bool { return x.Number == number })
		switch {
		case j < 0 && strict:
			r.fail(Unsupported, "number", uint64(number), "rule %d is not known to this broker", number)
		case j >= 0 && !rules[j].Set(m, value):
			r.fail(Invalid, rules[j].Name, rules[j].max, "%d, limit %d", value, rules[j].max)
		}
	}
}
