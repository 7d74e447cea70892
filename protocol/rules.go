package protocol

// The defaults that other rules follow: see GroupRules.WithDefaults.
const (
	defaultHeartbeatMs      = 3000
	defaultSessionTimeoutMs = 10_000
	defaultBackOffMinMs     = 1000
	defaultBackOffMaxMs     = 5 * 60 * 1000
	defaultHoldMs           = 7 * 24 * 60 * 60 * 1000
	defaultDeadForMs        = 30 * 24 * 60 * 60 * 1000
	defaultMoveMs           = 30_000
	defaultStalledMs        = 10 * 60 * 1000
)

// WithDefaults fills the zero fields of r with their defaults. Where a field that was set has a partner
// that was not, the partner follows it, so that no single legal setting makes illegal rules.
func (r GroupRules) WithDefaults() GroupRules {
	r = r.settled()
	invisibleMs := uint64(DefaultInvisibleMs)
	for _, most := range [...]uint64{uint64(r.MaxInvisibleMs), r.MaxTotalMs} {
		if most != 0 {
			invisibleMs = min(invisibleMs, most)
		}
	}
	setDefault(&r.InvisibleMs, uint32(invisibleMs))
	// The presets have at least three intervals in a timeout.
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

// safeHeartbeats is how many heartbeats fit into a session timeout, so that two that are lost or late end no session.
const safeHeartbeats = 3

// FewHeartbeats reports whether the session timeout is shorter than three heartbeat intervals: such rules are legal,
// but a heartbeat or two that are late can end the session of a consumer that is well. The fields have been filled.
func (r GroupRules) FewHeartbeats() bool {
	return uint64(r.SessionTimeoutMs) < safeHeartbeats*uint64(r.HeartbeatMs)
}

func setDefault(field *uint32, value uint32) {
	if *field == 0 {
		*field = value
	}
}

// Merge is r as an update of old: the zero fields of r keep what old has. The result is to be validated:
// a new field may contradict an old one.
func (r GroupRules) Merge(old GroupRules) GroupRules {
	for i := range Rules {
		if x := &Rules[i]; x.get(&r) == 0 {
			x.set(&r, x.get(&old))
		}
	}
	return r.settled()
}

// settled replaces the values that say "the zero value, outright" by that zero value.
func (r GroupRules) settled() GroupRules {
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
	return r
}

// Validate says what is wrong with r, whether its zero fields have been filled or not.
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
	if x := r.settled(); x.Assigned && (x.Ordered || x.MaxPerKey != 0 || x.MaxKeyRate != 0) {
		return invalid(0, "an assigned group has the order of its queues: order and limits by key are for other groups; --ordered=false, --max-per-key 0 and --max-key-rate 0 take them away")
	}
	if x := r.settled(); x.Assigned && x.MaxRate != 0 {
		return invalid(0, "an assigned group cannot have a max rate, because its consumers read their queues at their "+
			"own pace; --max-rate -1 removes the rate")
	}
	return checkOrder("back-off min", uint64(r.BackOffMinMs), "back-off max", uint64(r.BackOffMaxMs))
}

// check looks at a value alone. 0 stands for the default or for what the rule was.
func (x *Rule) check(value uint64) error {
	switch {
	case value == 0:
		return nil
	case x.Refused:
		return unsupported(x.Name + " groups")
	case x.Unit == Milliseconds:
		return checkRange(x.Name, value, x.Least, x.Most)
	case x.Unit == Moment && value > MaxMomentMs && value != x.Unlimited && value != x.Zero:
		return invalid(MaxMomentMs, "%s %d, which is no time in ms since 1970", x.Name, value)
	case x.Unit == Word && value > x.Most:
		return invalid(x.Most, "unknown %s %d", x.Name, value)
	case value < x.Least:
		return invalid(x.Least, "%s %d, at least %d", x.Name, value, x.Least)
	case value > x.Most:
		return invalid(x.Most, "%s %d, limit %d", x.Name, value, x.Most)
	}
	return nil
}

// MaxMomentMs is the last time that a request can name, in ms since 1970: the end of the year 9999.
const MaxMomentMs uint64 = 253_402_300_799_999

// checkRange allows 0: it stands for the default or for what the field was.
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
