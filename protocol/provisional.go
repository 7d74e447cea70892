package protocol

// ProvisionalHoldMs is the hold of a provisional group.
const ProvisionalHoldMs = 7 * 24 * 60 * 60 * 1000

// provisionalHoldOfFormat15 is the hold by which format 15 marks a provisional group, whatever its source.
const provisionalHoldOfFormat15 = ProvisionalHoldMs + 1

// IsProvisional reports whether a group is provisional, given its hold and the source of that hold. Such a group may serve
// only one look at a topic, so it counts as absent once its hold has ended. See RegisterRequest.Provisional.
func IsProvisional(holdMs uint64, source Source) bool {
	return source == SourceProvisional || holdMs == provisionalHoldOfFormat15
}

// HoldRule is the rule GroupRules.HoldMs.
var HoldRule = RuleWithFlag("hold")
