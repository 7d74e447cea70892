package codec

// StateRecord is the payload of a record that changes the state, and describes a decision of the broker.
type StateRecord interface {
	// Type returns the type for the record's header.
	Type() Type
	// Append adds the payload to dst.
	Append(dst []byte) []byte
	// Decode reads a payload. Byte strings point into the payload, and lists reuse the record's existing memory.
	Decode(payload []byte) error
}

func (*Topic) Type() Type        { return TypeTopic }
func (*Group) Type() Type        { return TypeGroup }
func (*GroupRules) Type() Type   { return TypeGroupRules }
func (*TopicRules) Type() Type   { return TypeTopicRules }
func (*Subscribe) Type() Type    { return TypeSubscribe }
func (*Retain) Type() Type       { return TypeRetain }
func (*Keep) Type() Type         { return TypeKeep }
func (*WallClock) Type() Type    { return TypeWallClock }
func (*Forget) Type() Type       { return TypeForget }
func (*Reset) Type() Type        { return TypeReset }
func (*Filter) Type() Type       { return TypeFilter }
func (*Grant) Type() Type        { return TypeGrant }
func (*Settle) Type() Type       { return TypeSettle }
func (*Change) Type() Type       { return TypeChange }
func (*Expire) Type() Type       { return TypeExpire }
func (*Unreadable) Type() Type   { return TypeUnreadable }
func (*SessionStart) Type() Type { return TypeSessionStart }
func (*SessionEnd) Type() Type   { return TypeSessionEnd }
func (*Fire) Type() Type         { return TypeFire }
func (*Recall) Type() Type       { return TypeRecall }
func (*Attempts) Type() Type     { return TypeAttempts }
func (*History) Type() Type      { return TypeHistory }
func (*Checkpoint) Type() Type   { return TypeCheckpoint }
func (*Retry) Type() Type        { return TypeRetry }
func (*Discard) Type() Type      { return TypeDiscard }
func (*Published) Type() Type    { return TypePublished }
func (*User) Type() Type         { return TypeUser }
func (*SessionOwner) Type() Type { return TypeSessionOwner }
func (*KeyLimit) Type() Type     { return TypeKeyLimit }
func (*GrantByKey) Type() Type   { return TypeGrantByKey }
func (*Join) Type() Type         { return TypeJoin }
func (*Assign) Type() Type       { return TypeAssign }
func (*Commit) Type() Type       { return TypeCommit }

// NewStateRecord returns an empty record of type t, or nil if t is not the type of a state record.
func NewStateRecord(t Type) StateRecord {
	switch t {
	case TypeFormat:
		return new(Format)
	case TypeSite:
		return new(Site)
	case TypeOtherSites:
		return new(OtherSites)
	case TypeShards:
		return new(Shards)
	case TypeBackup:
		return new(Backup)
	case TypeTopic:
		return new(Topic)
	case TypeGroup:
		return new(Group)
	case TypeGroupRules:
		return new(GroupRules)
	case TypeTopicRules:
		return new(TopicRules)
	case TypeSubscribe:
		return new(Subscribe)
	case TypeReset:
		return new(Reset)
	case TypeFilter:
		return new(Filter)
	case TypeRetain:
		return new(Retain)
	case TypeKeep:
		return new(Keep)
	case TypeWallClock:
		return new(WallClock)
	case TypeForget:
		return new(Forget)
	case TypeUniqueRule:
		return new(UniqueRule)
	case TypeTaskGroups:
		return new(TaskGroups)
	case TypeAnswered:
		return new(Answered)
	case TypeGrant:
		return new(Grant)
	case TypeSettle:
		return new(Settle)
	case TypeResult:
		return new(Result)
	case TypeTimedResult:
		return new(TimedResult)
	case TypeResultCopy:
		return new(ResultCopy)
	case TypeStep:
		return new(Step)
	case TypeStepsEnd:
		return new(StepsEnd)
	case TypeStepsExpire:
		return new(StepsExpire)
	case TypeChange:
		return new(Change)
	case TypeExpire:
		return new(Expire)
	case TypeAbandon:
		return new(Abandon)
	case TypeUnreadable:
		return new(Unreadable)
	case TypeSessionStart:
		return new(SessionStart)
	case TypeSessionEnd:
		return new(SessionEnd)
	case TypeFire:
		return new(Fire)
	case TypeRecall:
		return new(Recall)
	case TypeAttempts:
		return new(Attempts)
	case TypeHistory:
		return new(History)
	case TypeTracedAttempts:
		return new(TracedAttempts)
	case TypeTracedHistory:
		return new(TracedHistory)
	case TypeCheckpoint:
		return new(Checkpoint)
	case TypeRetryNow:
		return new(RetryNow)
	case TypeTooLate:
		return new(TooLate)
	case TypeRetry:
		return new(Retry)
	case TypeDiscard:
		return new(Discard)
	case TypePublished:
		return new(Published)
	case TypeUser:
		return new(User)
	case TypeSessionOwner:
		return new(SessionOwner)
	case TypeStatedRules:
		return new(StatedRules)
	case TypeBooking:
		return new(Booking)
	case TypeKeyOverride:
		return new(KeyOverride)
	case TypeKeyRate:
		return new(KeyRate)
	case TypeSources:
		return new(Sources)
	case TypeWorker:
		return new(Worker)
	case TypeKeyLimit:
		return new(KeyLimit)
	case TypeSchedule:
		return new(Schedule)
	case TypeTick:
		return new(Tick)
	case TypeScheduleControl:
		return new(ScheduleControl)
	case TypeKeyHolds:
		return new(KeyHolds)
	case TypeKeyStart:
		return new(KeyStartRow)
	case TypeLeaseKeys:
		return new(LeaseKeys)
	case TypeGrantByKey:
		return new(GrantByKey)
	case TypeJoin:
		return new(Join)
	case TypeAssign:
		return new(Assign)
	case TypeCommit:
		return new(Commit)
	}
	return nil
}
