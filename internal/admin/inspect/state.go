package inspect

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/codec"
)

var typeNames = map[codec.Type]string{
	codec.TypeEpoch: "EPOCH", codec.TypeSegmentEnd: "SEGMENT_END", codec.TypeCleanStop: "CLEAN_STOP", codec.TypeClock: "CLOCK",
	codec.TypeEntry: "ENTRY", codec.TypeMembers: "MEMBERS", codec.TypeFormat: "FORMAT", codec.TypeBackup: "BACKUP",
	codec.TypeSite: "SITE", codec.TypeOtherSites: "OTHER_SITES",
	codec.TypeMessage: "MESSAGE", codec.TypeCopy: "COPY", codec.TypeDelayed: "DELAYED", codec.TypeFire: "FIRE", codec.TypeRecall: "RECALL",
	codec.TypeBlock: "BLOCK", codec.TypeBlockCopy: "BLOCK_COPY",
	codec.TypeTopic: "TOPIC", codec.TypeGroup: "GROUP", codec.TypeSubscribe: "SUBSCRIBE", codec.TypeRetain: "RETAIN", codec.TypeKeep: "KEEP", codec.TypeReset: "RESET", codec.TypeFilter: "FILTER",
	codec.TypeGrant: "GRANT", codec.TypeSettle: "SETTLE", codec.TypeChange: "CHANGE", codec.TypeExpire: "EXPIRE",
	codec.TypeUnreadable: "UNREADABLE", codec.TypeWallClock: "WALL_CLOCK", codec.TypeForget: "FORGET", codec.TypeGroupRules: "GROUP_RULES", codec.TypeTopicRules: "TOPIC_RULES",
	codec.TypeAttempts: "ATTEMPTS", codec.TypeHistory: "HISTORY", codec.TypeCheckpoint: "CHECKPOINT", codec.TypeRetry: "RETRY", codec.TypeDiscard: "DISCARD", codec.TypePublished: "PUBLISHED",
	codec.TypeTracedAttempts: "TRACED_ATTEMPTS", codec.TypeTracedHistory: "TRACED_HISTORY",
	codec.TypeSessionStart: "SESSION_START", codec.TypeSessionEnd: "SESSION_END", codec.TypeUser: "USER", codec.TypeSessionOwner: "SESSION_OWNER",
	codec.TypeShards:      "SHARDS",
	codec.TypeStatedRules: "STATED_RULES", codec.TypeSources: "SOURCES", codec.TypeWorker: "WORKER", codec.TypeUniqueRule: "UNIQUE_RULE",
	codec.TypeTaskGroups: "TASK_GROUPS",
	codec.TypeRetryNow:   "RETRY_NOW", codec.TypeResult: "RESULT", codec.TypeAnswered: "ANSWERED",
	codec.TypeTooLate: "TOO_LATE", codec.TypeTimedResult: "TIMED_RESULT", codec.TypeResultCopy: "RESULT_COPY",
	codec.TypeStep: "STEP", codec.TypeStepsEnd: "STEPS_END", codec.TypeStepsExpire: "STEPS_EXPIRE",
	codec.TypeKeyOverride: "KEY_OVERRIDE",
	codec.TypeBooking:     "BOOKING",

	codec.TypeKeyLimit: "KEY_LIMIT", codec.TypeKeyRate: "KEY_RATE", codec.TypeGrantByKey: "GRANT_BY_KEY", codec.TypeAbandon: "ABANDON",
	codec.TypeKeyHolds: "KEY_HOLDS", codec.TypeKeyStart: "KEY_START", codec.TypeLeaseKeys: "LEASE_KEYS",
	codec.TypeSchedule: "SCHEDULE", codec.TypeTick: "TICK", codec.TypeScheduleControl: "SCHEDULE_CONTROL",
	codec.TypeJoin: "JOIN", codec.TypeAssign: "ASSIGN", codec.TypeCommit: "COMMIT",
}

// TypeName returns the name of a record type, such as GRANT, or TYPE_n if the type is unknown.
func TypeName(t codec.Type) string {
	if name, ok := typeNames[t]; ok {
		return name
	}
	return fmt.Sprintf("TYPE_%d", t)
}

// TypeNames returns the names of all record types, sorted by their numbers.
func TypeNames() []string {
	list := make([]string, 0, len(typeNames))
	for _, t := range slices.Sorted(maps.Keys(typeNames)) {
		list = append(list, typeNames[t])
	}
	return list
}

// ParseType returns the record type with the given name, ignoring case.
func ParseType(name string) (codec.Type, error) {
	for t, n := range typeNames {
		if strings.EqualFold(n, name) {
			return t, nil
		}
	}
	return 0, fmt.Errorf("there is no record type %q", name)
}

// stateDecoder decodes state records into values that it reuses.
type stateDecoder [256]codec.StateRecord

// decode decodes the payload of a state record, and returns nil for any other type. A record that extends another is
// returned as that other record. The result is valid until the next call.
func (s *stateDecoder) decode(t codec.Type, payload []byte) (codec.StateRecord, error) {
	if s[t] == nil {
		if s[t] = codec.NewStateRecord(t); s[t] == nil {
			return nil, nil
		}
	}
	if err := s[t].Decode(payload); err != nil {
		return nil, err
	}
	switch r := s[t].(type) {
	case *codec.GrantByKey:
		return &r.Grant, nil
	case *codec.TimedResult:
		return &r.Result, nil
	case *codec.ResultCopy:
		return &r.Result, nil
	case *codec.TracedAttempts:
		return &r.Attempts, nil
	case *codec.TracedHistory:
		return &r.History, nil
	case *codec.Abandon:
		return (*codec.Expire)(r), nil
	case *codec.RetryNow:
		return (*codec.Retry)(r), nil
	}
	return s[t], nil
}
