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
	codec.TypeEntry: "ENTRY", codec.TypeMembers: "MEMBERS", codec.TypeFormat: "FORMAT",
	codec.TypeMessage: "MESSAGE", codec.TypeCopy: "COPY", codec.TypeDelayed: "DELAYED", codec.TypeFire: "FIRE", codec.TypeRecall: "RECALL",
	codec.TypeTopic: "TOPIC", codec.TypeGroup: "GROUP", codec.TypeSubscribe: "SUBSCRIBE", codec.TypeRetain: "RETAIN", codec.TypeKeep: "KEEP", codec.TypeReset: "RESET", codec.TypeFilter: "FILTER",
	codec.TypeGrant: "GRANT", codec.TypeSettle: "SETTLE", codec.TypeChange: "CHANGE", codec.TypeExpire: "EXPIRE",
	codec.TypeUnreadable: "UNREADABLE", codec.TypeWallClock: "WALL_CLOCK", codec.TypeForget: "FORGET", codec.TypeGroupRules: "GROUP_RULES", codec.TypeTopicRules: "TOPIC_RULES",
	codec.TypeAttempts: "ATTEMPTS", codec.TypeHistory: "HISTORY", codec.TypeCheckpoint: "CHECKPOINT", codec.TypeRetry: "RETRY", codec.TypeDiscard: "DISCARD", codec.TypePublished: "PUBLISHED",
	codec.TypeTracedAttempts: "TRACED_ATTEMPTS", codec.TypeTracedHistory: "TRACED_HISTORY",
	codec.TypeSessionStart: "SESSION_START", codec.TypeSessionEnd: "SESSION_END", codec.TypeUser: "USER", codec.TypeSessionOwner: "SESSION_OWNER",
	codec.TypeRetryNow: "RETRY_NOW", codec.TypeResult: "RESULT", codec.TypeAnswered: "ANSWERED",
	codec.TypeTooLate: "TOO_LATE", codec.TypeTimedResult: "TIMED_RESULT", codec.TypeResultCopy: "RESULT_COPY",
	codec.TypeStep: "STEP", codec.TypeStepsEnd: "STEPS_END",
	codec.TypeKeyLimit: "KEY_LIMIT", codec.TypeGrantByKey: "GRANT_BY_KEY", codec.TypeAbandon: "ABANDON",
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

// decoded points to one decoded state record, which is valid until the decoder's next call. The pointer for the
// record's type is set; a GRANT_BY_KEY also sets grant. All are nil if the record is not a state record.
type decoded struct {
	topic        *codec.Topic
	group        *codec.Group
	groupRules   *codec.GroupRules
	topicRules   *codec.TopicRules
	retain       *codec.Retain
	keep         *codec.Keep
	reset        *codec.Reset
	filter       *codec.Filter
	subscribe    *codec.Subscribe
	grant        *codec.Grant
	settle       *codec.Settle
	result       *codec.Result
	change       *codec.Change
	expire       *codec.Expire
	unreadable   *codec.Unreadable
	sessionStart *codec.SessionStart
	sessionEnd   *codec.SessionEnd
	fire         *codec.Fire
	recall       *codec.Recall
	wallClock    *codec.WallClock
	forget       *codec.Forget
	answered     *codec.Answered
	attempts     *codec.Attempts
	history      *codec.History
	checkpoint   *codec.Checkpoint
	retry        *codec.Retry
	tooLate      *codec.Retry
	step         *codec.Step
	stepsEnd     *codec.StepsEnd
	discard      *codec.Discard
	published    *codec.Published
	user         *codec.User
	schedule     *codec.Schedule
	control      *codec.ScheduleControl
	tick         *codec.Tick
	format       *codec.Format
	sessionOwner *codec.SessionOwner
	keyLimit     *codec.KeyLimit
	keyHolds     *codec.KeyHolds
	keyStart     *codec.KeyStartRow
	leaseKeys    *codec.LeaseKeys
	grantByKey   *codec.GrantByKey
	join         *codec.Join
	assign       *codec.Assign
	commit       *codec.Commit
}

// stateDecoder decodes state records into values that it reuses.
type stateDecoder struct {
	topic        codec.Topic
	group        codec.Group
	groupRules   codec.GroupRules
	topicRules   codec.TopicRules
	retain       codec.Retain
	keep         codec.Keep
	reset        codec.Reset
	filter       codec.Filter
	subscribe    codec.Subscribe
	grant        codec.Grant
	settle       codec.Settle
	result       codec.ResultCopy
	step         codec.Step
	stepsEnd     codec.StepsEnd
	change       codec.Change
	expire       codec.Expire
	unreadable   codec.Unreadable
	sessionStart codec.SessionStart
	sessionEnd   codec.SessionEnd
	fire         codec.Fire
	recall       codec.Recall
	wallClock    codec.WallClock
	forget       codec.Forget
	answered     codec.Answered
	attempts     codec.TracedAttempts
	history      codec.TracedHistory
	checkpoint   codec.Checkpoint
	retry        codec.Retry
	discard      codec.Discard
	published    codec.Published
	user         codec.User
	schedule     codec.Schedule
	control      codec.ScheduleControl
	tick         codec.Tick
	format       codec.Format
	sessionOwner codec.SessionOwner
	keyLimit     codec.KeyLimit
	keyHolds     codec.KeyHolds
	keyStart     codec.KeyStartRow
	leaseKeys    codec.LeaseKeys
	grantByKey   codec.GrantByKey
	join         codec.Join
	assign       codec.Assign
	commit       codec.Commit
}

// decode decodes the payload of a state record. For any other type, it returns the zero value and no error.
func (s *stateDecoder) decode(t codec.Type, payload []byte) (decoded, error) {
	switch t {
	case codec.TypeTopic:
		return decoded{topic: &s.topic}, s.topic.Decode(payload)
	case codec.TypeGroup:
		return decoded{group: &s.group}, s.group.Decode(payload)
	case codec.TypeTopicRules:
		return decoded{topicRules: &s.topicRules}, s.topicRules.Decode(payload)
	case codec.TypeRetain:
		return decoded{retain: &s.retain}, s.retain.Decode(payload)
	case codec.TypeKeep:
		return decoded{keep: &s.keep}, s.keep.Decode(payload)
	case codec.TypeReset:
		return decoded{reset: &s.reset}, s.reset.Decode(payload)
	case codec.TypeFilter:
		return decoded{filter: &s.filter}, s.filter.Decode(payload)
	case codec.TypeGroupRules:
		return decoded{groupRules: &s.groupRules}, s.groupRules.Decode(payload)
	case codec.TypeSubscribe:
		return decoded{subscribe: &s.subscribe}, s.subscribe.Decode(payload)
	case codec.TypeGrant:
		return decoded{grant: &s.grant}, s.grant.Decode(payload)
	case codec.TypeSettle:
		return decoded{settle: &s.settle}, s.settle.Decode(payload)
	case codec.TypeResult:
		return decoded{result: &s.result.Result}, s.result.Result.Decode(payload)
	case codec.TypeTimedResult:
		return decoded{result: &s.result.Result}, s.result.TimedResult.Decode(payload)
	case codec.TypeResultCopy:
		return decoded{result: &s.result.Result}, s.result.Decode(payload)
	case codec.TypeStep:
		return decoded{step: &s.step}, s.step.Decode(payload)
	case codec.TypeStepsEnd:
		return decoded{stepsEnd: &s.stepsEnd}, s.stepsEnd.Decode(payload)
	case codec.TypeChange:
		return decoded{change: &s.change}, s.change.Decode(payload)
	case codec.TypeExpire, codec.TypeAbandon:
		return decoded{expire: &s.expire}, s.expire.Decode(payload)
	case codec.TypeUnreadable:
		return decoded{unreadable: &s.unreadable}, s.unreadable.Decode(payload)
	case codec.TypeSessionStart:
		return decoded{sessionStart: &s.sessionStart}, s.sessionStart.Decode(payload)
	case codec.TypeSessionEnd:
		return decoded{sessionEnd: &s.sessionEnd}, s.sessionEnd.Decode(payload)
	case codec.TypeFire:
		return decoded{fire: &s.fire}, s.fire.Decode(payload)
	case codec.TypeWallClock:
		return decoded{wallClock: &s.wallClock}, s.wallClock.Decode(payload)
	case codec.TypeForget:
		return decoded{forget: &s.forget}, s.forget.Decode(payload)
	case codec.TypeAnswered:
		return decoded{answered: &s.answered}, s.answered.Decode(payload)
	case codec.TypeAttempts:
		return decoded{attempts: &s.attempts.Attempts}, s.attempts.Attempts.Decode(payload)
	case codec.TypeTracedAttempts:
		return decoded{attempts: &s.attempts.Attempts}, s.attempts.Decode(payload)
	case codec.TypeHistory:
		return decoded{history: &s.history.History}, s.history.History.Decode(payload)
	case codec.TypeTracedHistory:
		return decoded{history: &s.history.History}, s.history.Decode(payload)
	case codec.TypeCheckpoint:
		return decoded{checkpoint: &s.checkpoint}, s.checkpoint.Decode(payload)
	case codec.TypeRetry, codec.TypeRetryNow:
		return decoded{retry: &s.retry}, s.retry.Decode(payload)
	case codec.TypeTooLate:
		return decoded{tooLate: &s.retry}, s.retry.Decode(payload)
	case codec.TypeDiscard:
		return decoded{discard: &s.discard}, s.discard.Decode(payload)
	case codec.TypePublished:
		return decoded{published: &s.published}, s.published.Decode(payload)
	case codec.TypeSchedule:
		return decoded{schedule: &s.schedule}, s.schedule.Decode(payload)
	case codec.TypeFormat:
		return decoded{format: &s.format}, s.format.Decode(payload)
	case codec.TypeScheduleControl:
		return decoded{control: &s.control}, s.control.Decode(payload)
	case codec.TypeTick:
		return decoded{tick: &s.tick}, s.tick.Decode(payload)
	case codec.TypeUser:
		return decoded{user: &s.user}, s.user.Decode(payload)
	case codec.TypeSessionOwner:
		return decoded{sessionOwner: &s.sessionOwner}, s.sessionOwner.Decode(payload)
	case codec.TypeKeyLimit:
		return decoded{keyLimit: &s.keyLimit}, s.keyLimit.Decode(payload)
	case codec.TypeKeyHolds:
		return decoded{keyHolds: &s.keyHolds}, s.keyHolds.Decode(payload)
	case codec.TypeKeyStart:
		return decoded{keyStart: &s.keyStart}, s.keyStart.Decode(payload)
	case codec.TypeLeaseKeys:
		return decoded{leaseKeys: &s.leaseKeys}, s.leaseKeys.Decode(payload)
	case codec.TypeGrantByKey:
		err := s.grantByKey.Decode(payload)
		return decoded{grant: &s.grantByKey.Grant, grantByKey: &s.grantByKey}, err
	case codec.TypeJoin:
		return decoded{join: &s.join}, s.join.Decode(payload)
	case codec.TypeAssign:
		return decoded{assign: &s.assign}, s.assign.Decode(payload)
	case codec.TypeCommit:
		return decoded{commit: &s.commit}, s.commit.Decode(payload)
	case codec.TypeRecall:
		return decoded{recall: &s.recall}, s.recall.Decode(payload)
	}
	return decoded{}, nil
}
