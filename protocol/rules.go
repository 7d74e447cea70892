package protocol

// Defaults of group rules. GroupRules.WithDefaults adapts some of them to the rules that are set.
const (
	defaultHeartbeatMs      = 3000
	defaultSessionTimeoutMs = 10_000
	defaultBackOffMinMs     = 1000
	defaultBackOffMaxMs     = 5 * 60 * 1000
	defaultDeadForMs        = 30 * 24 * 60 * 60 * 1000
	defaultMoveMs           = 30_000
	defaultStalledMs        = 10 * 60 * 1000
)

// DefaultKeepResultsMs is the default of GroupRules.KeepResultsMs.
const DefaultKeepResultsMs = 24 * 60 * 60 * 1000

// WithDefaults returns r with its zero fields set to their defaults. It adapts a default to related rules that are set,
// so that one valid rule never makes the result invalid.
func (r GroupRules) WithDefaults() GroupRules {
	r = r.normalized()
	invisibleMs := uint64(DefaultInvisibleMs)
	for _, most := range [...]uint64{uint64(r.MaxInvisibleMs), r.MaxTotalMs} {
		if most != 0 {
			invisibleMs = min(invisibleMs, most)
		}
	}
	setDefault(&r.InvisibleMs, uint32(invisibleMs))
	// Like the presets, allow at least three heartbeat intervals per timeout.
	setDefault(&r.SessionTimeoutMs, uint32(max(defaultSessionTimeoutMs, min(3*uint64(r.HeartbeatMs), MaxSessionTimeoutMs))))
	setDefault(&r.HeartbeatMs, min(defaultHeartbeatMs, r.SessionTimeoutMs*3/10))
	if r.BackOffMaxMs != 0 {
		setDefault(&r.BackOffMinMs, min(defaultBackOffMinMs, r.BackOffMaxMs))
	}
	setDefault(&r.BackOffMaxMs, max(defaultBackOffMaxMs, r.BackOffMinMs))
	for i := range Rules {
		if x := &Rules[i]; x.get(&r) == 0 {
			x.set(&r, x.Default)
		}
	}
	return r
}

// safeHeartbeats is the number of heartbeat intervals that a session timeout should span, so that two lost or late
// heartbeats do not end the session.
const safeHeartbeats = 3

// FewHeartbeats reports whether the session timeout is shorter than three heartbeat intervals. Such rules are valid,
// but one or two late heartbeats can end the session of a healthy consumer. The defaults must already be filled in.
func (r GroupRules) FewHeartbeats() bool {
	return uint64(r.SessionTimeoutMs) < safeHeartbeats*uint64(r.HeartbeatMs)
}

func setDefault(field *uint32, value uint32) {
	if *field == 0 {
		*field = value
	}
}

// Merge applies r as an update to old: each zero field of r keeps the value from old. The caller must validate the
// result, because a new value may conflict with an old one. Removing a rate or a budget also resets its period.
func (r GroupRules) Merge(old GroupRules) GroupRules {
	for i := range Rules {
		x := &Rules[i]
		if period := x.Period(); period != nil && x.get(&r) == x.Zero && period.get(&old) != 0 && period.get(&r) == 0 {
			period.set(&r, period.Default) // or the old period would apply to a later limit
		}
	}
	for i := range Rules {
		if x := &Rules[i]; x.get(&r) == 0 {
			x.set(&r, x.get(&old))
		}
	}
	return r.normalized()
}

// normalized returns r with the special values by which an update requests 0 or false (Rule.Zero, Unordered,
// Unassigned and Unfair) replaced by that result.
func (r GroupRules) normalized() GroupRules {
	for i := range Rules {
		if x := &Rules[i]; x.Zero != 0 && x.get(&r) == x.Zero {
			x.set(&r, 0)
		}
	}
	if r.Unordered {
		r.Ordered, r.Unordered = false, false
	}
	if r.Unassigned {
		r.Assigned, r.Unassigned = false, false
	}
	if r.Unfair {
		r.Fair, r.Unfair = false, false
	}
	return r
}

// Validate returns a *RequestError if a rule is out of range or conflicts with another. Zero fields are valid.
func (r GroupRules) Validate() error {
	for i := range Rules {
		if err := Rules[i].check(Rules[i].get(&r)); err != nil {
			return err
		}
	}
	if err := checkOrder("invisible time", uint64(r.InvisibleMs), "max invisible time", uint64(r.MaxInvisibleMs)); err != nil {
		return err
	}
	if err := checkOrder("invisible time", uint64(r.InvisibleMs), "max total", r.MaxTotalMs); err != nil {
		return err
	}
	if err := checkOrder("heartbeat interval", uint64(r.HeartbeatMs), "session timeout", uint64(r.SessionTimeoutMs)); err != nil {
		return err
	}
	if x := r.normalized(); x.Assigned && (x.Ordered || x.MaxPerKey != 0 || x.MaxKeyRate != 0) {
		return invalid(0, "an assigned group reads each queue in order, so order and limits by key are for other groups; --ordered=false, --max-per-key 0 and --max-key-rate 0 remove them")
	}
	if x := r.normalized(); x.Assigned && x.MaxRate != 0 {
		return invalid(0, "an assigned group cannot have a max rate, because its consumers read their queues at their "+
			"own pace; --max-rate -1 removes the rate")
	}
	if x := r.normalized(); x.Assigned && x.MaxRunning != 0 {
		return invalid(0, "an assigned group cannot limit its running jobs, because it has no leases and runs one job "+
			"per queue; --max-running -1 removes the limit")
	}
	if x := r.normalized(); x.Assigned && (x.Budget != 0 || x.KeyBudget != 0) {
		return invalid(0, "an assigned group cannot have a budget, because it has no leases; --budget -1 and "+
			"--key-budget -1 remove the budgets")
	}
	if x := r.normalized(); x.Fair && x.Ordered {
		return invalid(0, "a group cannot be both fair and ordered, because an ordered group already runs one job per "+
			"key and skips busy keys; --fair=false or --ordered=false removes a rule")
	}
	if x := r.normalized(); x.Fair && x.Assigned {
		return invalid(0, "a group cannot be both fair and assigned, because an assigned group reads each queue in "+
			"order; --fair=false or --assigned=false removes a rule")
	}
	return checkOrder("back-off min", uint64(r.BackOffMinMs), "back-off max", uint64(r.BackOffMaxMs))
}

// check validates a value without regard to other rules. 0 is always valid, because it selects the default or the
// current value.
func (x *Rule) check(value uint64) error {
	switch {
	case value == 0:
		return nil
	case x.Refused:
		return unsupported(x.Name + " groups")
	case x.Unit == Milliseconds:
		return checkRange(x.Name, value, x.Least, x.Most)
	case x.Unit == Moment && value > MaxMomentMs && value != x.Unlimited && value != x.Zero:
		return invalid(MaxMomentMs, "%s %d is not a valid time in ms since 1970", x.Name, value)
	case x.Unit == Word && value > x.Most:
		return invalid(x.Most, "unknown %s %d", x.Name, value)
	case value < x.Least:
		return invalid(x.Least, "%s %d, at least %d", x.Name, value, x.Least)
	case value > x.Most:
		return invalid(x.Most, "%s %d, limit %d", x.Name, value, x.Most)
	}
	return nil
}

// MaxMomentMs is the latest time that a request may contain, in ms since 1970. It is the end of the year 9999.
const MaxMomentMs uint64 = 253_402_300_799_999

// checkRange checks that ms is in [least, most]. It also accepts 0, which selects the default or the current value.
func checkRange(what string, ms, least, most uint64) error {
	switch {
	case ms == 0:
		return nil
	case ms < least:
		return invalid(least, "%s of %d ms, at least %d", what, ms, least)
	case ms > most:
		return invalid(most, "%s of %d ms, limit %d", what, ms, most)
	}
	return nil
}

func checkOrder(what string, ms uint64, limitName string, limit uint64) error {
	if ms == 0 || limit == 0 || ms <= limit {
		return nil
	}
	return invalid(limit, "%s of %d ms, longer than the %s of %d", what, ms, limitName, limit)
}
