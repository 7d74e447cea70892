package protocol

import "fmt"

// opcodeRow holds everything that brokers, clients and documents know of an opcode, apart from its bodies.
type opcodeRow struct {
	name    string
	traits  traits
	action  string // see Opcode.Action
	feature uint64 // see Opcode.Feature
}

// traits is a set of properties of a request. The methods of Opcode explain them.
type traits uint16

const (
	reserved traits = 1 << iota // the number has a name, but no broker serves it
	writes
	repeatable
	ofSession
	asksForWork
	waits
	urgent
	unthrottled
	lookup
	findsOneJob
	dataAnswer // the answer has up to MaxPopBytes of stored data
	listAnswer // the answer grows with the broker's state
	aliasesFrame

	// fetches marks the requests that deliver messages to a session.
	fetches = ofSession | repeatable | asksForWork | waits | dataAnswer | aliasesFrame
	// keepsAlive marks the requests whose delay would end a session or a lease, so that work would be done twice.
	keepsAlive = ofSession | repeatable | urgent | unthrottled
)

var opcodeTable = [256]opcodeRow{
	OpHello:           {name: "HELLO", traits: unthrottled},
	OpRegister:        {name: "REGISTER", traits: writes | repeatable | aliasesFrame},
	OpHeartbeat:       {name: "HEARTBEAT", traits: keepsAlive},
	OpUnregister:      {name: "UNREGISTER", traits: writes | keepsAlive},
	OpSend:            {name: "SEND", traits: writes},
	OpPop:             {name: "POP", traits: writes | fetches},
	OpAck:             {name: "ACK", traits: writes | keepsAlive},
	OpChangeInvisible: {name: "CHANGE_INVISIBLE", traits: writes | keepsAlive},
	OpFail:            {name: "FAIL", traits: writes | keepsAlive},
	OpReject:          {name: "REJECT", traits: reserved},
	OpPull:            {name: "PULL", traits: fetches},
	OpCommitOffset:    {name: "COMMIT_OFFSET", traits: writes | keepsAlive},
	OpQueryOffset:     {name: "QUERY_OFFSET", traits: repeatable | listAnswer},
	OpRecall:          {name: "RECALL", traits: writes, action: "delay recall"},
	OpPeek:            {name: "PEEK", traits: repeatable | lookup | dataAnswer | aliasesFrame},
	OpReschedule:      {name: "RESCHEDULE", traits: writes, action: "delay reschedule"},
	OpListDelayed:     {name: "LIST_DELAYED", traits: repeatable | lookup | listAnswer},
	OpShowKeyQueues:   {name: "SHOW_KEY_QUEUES", traits: repeatable},
	OpFindDelayed:     {name: "FIND_DELAYED", traits: repeatable | lookup | listAnswer},
	OpFindMessage:     {name: "FIND_MESSAGE", traits: repeatable | lookup | findsOneJob | listAnswer},
	OpCheckpoint:      {name: "CHECKPOINT", traits: writes | keepsAlive},
	OpShowAttempts:    {name: "SHOW_ATTEMPTS", traits: repeatable | lookup | listAnswer | aliasesFrame},
	OpListDead:        {name: "LIST_DEAD", traits: repeatable | lookup | listAnswer | aliasesFrame},
	OpRetryDead:       {name: "RETRY_DEAD", traits: writes | repeatable, action: "dlq retry"},
	OpDropDead:        {name: "DROP_DEAD", traits: writes | repeatable, action: "dlq drop"},
	OpListOpen:        {name: "LIST_OPEN", traits: repeatable | lookup | listAnswer | aliasesFrame},
	OpChangeOpen:      {name: "CHANGE_OPEN", traits: writes | repeatable, action: "retry now"},
	OpCancel:          {name: "CANCEL", traits: writes | lookup | findsOneJob | listAnswer, action: "message cancel"},
	OpListLeases:      {name: "LIST_LEASES", traits: repeatable | lookup | listAnswer},
	OpChangeLease:     {name: "CHANGE_LEASE", traits: writes, action: "lease release"},
	OpListSessions:    {name: "LIST_SESSIONS", traits: repeatable | listAnswer},
	OpFenceSession:    {name: "FENCE_SESSION", traits: writes, action: "session fence"},
	OpProgress:        {name: "PROGRESS", traits: ofSession | unthrottled},
	OpWait:            {name: "WAIT", traits: repeatable | waits | aliasesFrame},
	OpEndWait:         {name: "END_WAIT", traits: urgent | unthrottled},
	OpShowOutbox:      {name: "SHOW_OUTBOX", traits: repeatable},
	OpFinish:          {name: "FINISH", traits: writes | ofSession | repeatable | unthrottled},
	OpOutput:          {name: "OUTPUT", traits: ofSession | repeatable | unthrottled},
	OpCreateTopic:     {name: "CREATE_TOPIC", traits: writes, action: "topic create"},
	OpUpdateTopic:     {name: "UPDATE_TOPIC", traits: writes, action: "topic update"},
	OpDeleteTopic:     {name: "DELETE_TOPIC", traits: writes, action: "topic delete"},
	OpListTopics:      {name: "LIST_TOPICS", traits: repeatable | listAnswer},
	OpPurgeTopic:      {name: "PURGE_TOPIC", traits: writes, action: "topic purge"},
	OpPutTopic:        {name: "PUT_TOPIC", traits: writes, action: "topic update"},
	OpListTopicRules:  {name: "LIST_TOPIC_RULES", traits: repeatable | listAnswer},
	OpPutUniqueRules:  {name: "PUT_UNIQUE_RULES", traits: writes | repeatable, action: "topic unique"},
	OpListUniqueRules: {name: "LIST_UNIQUE_RULES", traits: repeatable | listAnswer},
	OpCreateGroup:     {name: "CREATE_GROUP", traits: writes, action: "group create"},
	OpUpdateGroup:     {name: "UPDATE_GROUP", traits: writes, action: "group update"},
	OpStateRules:      {name: "STATE_RULES", traits: writes | repeatable, action: "group update"},
	OpDeleteGroup:     {name: "DELETE_GROUP", traits: writes, action: "group delete"},
	OpListGroups:      {name: "LIST_GROUPS", traits: repeatable | listAnswer},
	OpShowGroup:       {name: "SHOW_GROUP", traits: repeatable | listAnswer},
	OpListBacklog:     {name: "LIST_BACKLOG", traits: repeatable | lookup | listAnswer},
	OpMeasureGroup:    {name: "MEASURE_GROUP", traits: repeatable | listAnswer},
	OpShowDemand:      {name: "SHOW_DEMAND", traits: repeatable},
	OpShowTimeline:    {name: "SHOW_TIMELINE", traits: repeatable | lookup | listAnswer},
	OpResetGroup:      {name: "RESET_GROUP", traits: writes | lookup | listAnswer, action: "group reset"},
	OpStats:           {name: "STATS", traits: repeatable | listAnswer},
	OpListActions:     {name: "LIST_ACTIONS", traits: repeatable | lookup | listAnswer},
	OpLogin:           {name: "LOGIN", traits: urgent | unthrottled | aliasesFrame},
	OpPutUser:         {name: "PUT_USER", traits: writes, action: "user update"},
	OpDeleteUser:      {name: "DELETE_USER", traits: writes, action: "user delete"},
	OpListUsers:       {name: "LIST_USERS", traits: repeatable | listAnswer},
	OpShowRights:      {name: "SHOW_RIGHTS", traits: repeatable},
	OpBeginBackup:     {name: "BEGIN_BACKUP", traits: writes | repeatable | lookup, action: "backup"},
	OpReadBackup:      {name: "READ_BACKUP", traits: repeatable | lookup | dataAnswer | aliasesFrame},
	OpEndBackup:       {name: "END_BACKUP", traits: repeatable | lookup},
	OpSetFilter:       {name: "SET_FILTER", traits: writes, action: "group filter"},
	OpSetKeyLimit:     {name: "SET_KEY_LIMIT", traits: writes, action: "group key"},
	OpChangeLimits:    {name: "CHANGE_LIMITS", traits: writes, action: "group key"},
	OpListKeys:        {name: "LIST_KEYS", traits: repeatable | lookup | listAnswer},
	OpJoinTopic:       {name: "JOIN_TOPIC", traits: writes | repeatable | ofSession | asksForWork},
	OpGiveUpQueues:    {name: "GIVE_UP_QUEUES", traits: writes | keepsAlive},
	OpReportStalled:   {name: "REPORT_STALLED", traits: ofSession | repeatable | unthrottled},
	OpHoldKey:         {name: "HOLD_KEY", traits: writes | keepsAlive},
	OpDeclareTasks:    {name: "DECLARE_TASKS", traits: ofSession | repeatable | unthrottled},
	OpListWaiting:     {name: "LIST_WAITING", traits: repeatable | lookup | listAnswer | aliasesFrame},
	OpListBlockedKeys: {name: "LIST_BLOCKED_KEYS", traits: repeatable | lookup | listAnswer},
	OpListTasks:       {name: "LIST_TASKS", traits: repeatable | lookup | listAnswer},
	OpListStalled:     {name: "LIST_STALLED", traits: repeatable | listAnswer},
	OpPrepareStop:     {name: "PREPARE_STOP", action: "broker drain"},
	OpListMembers:     {name: "LIST_MEMBERS", traits: repeatable},
	OpChangeCluster:   {name: "CHANGE_CLUSTER", traits: lookup, action: "cluster transfer"},
	OpSubscribe:       {name: "SUBSCRIBE", traits: writes | lookup, action: "group update"},
	OpNoteBroadcast:   {name: "NOTE_BROADCAST", traits: writes, action: "topic update"},
	OpListFailures:    {name: "LIST_FAILURES", traits: repeatable | listAnswer},
	OpListHidden:      {name: "LIST_HIDDEN", traits: repeatable | listAnswer},
	OpPeekDelayed:     {name: "PEEK_DELAYED", traits: repeatable | lookup | dataAnswer | aliasesFrame},
	OpShowRules:       {name: "SHOW_RULES", traits: repeatable},

	OpStep:      {name: "STEP", traits: writes | ofSession | repeatable | unthrottled},
	OpListSteps: {name: "LIST_STEPS", traits: repeatable | lookup | dataAnswer | aliasesFrame},
	OpSignal:    {name: "SIGNAL", traits: writes | repeatable | lookup | findsOneJob, action: "message signal"},
	OpResumeJob: {name: "RESUME_JOB", traits: writes, action: "message wake"},

	OpPutSchedule:    {name: "PUT_SCHEDULE", traits: writes, action: "schedule put"},
	OpDeleteSchedule: {name: "DELETE_SCHEDULE", traits: writes, action: "schedule delete"},
	OpChangeSchedule: {name: "CHANGE_SCHEDULE", traits: writes, action: "schedule pause"},
	OpListSchedules:  {name: "LIST_SCHEDULES", traits: repeatable | lookup | listAnswer | aliasesFrame},

	OpDeclare:     {name: "DECLARE", traits: writes | ofSession | repeatable | unthrottled | listAnswer},
	OpPutRules:    {name: "PUT_RULES", traits: writes, action: "group update"},
	OpHandBack:    {name: "HAND_BACK", traits: writes | repeatable, action: "group update"},
	OpKeepFilter:  {name: "KEEP_FILTER", traits: writes | repeatable, action: "group filter"},
	OpShowSources: {name: "SHOW_SOURCES", traits: repeatable},

	OpBook:           {name: "BOOK", traits: writes | ofSession | repeatable | unthrottled},
	OpCorrectBooking: {name: "CORRECT_BOOKING", traits: writes},

	OpReportRunning: {name: "REPORT_RUNNING", traits: ofSession | repeatable | unthrottled},
	OpListRunning:   {name: "LIST_RUNNING", traits: repeatable | listAnswer},

	OpShowShards: {name: "SHOW_SHARDS", traits: repeatable},
	OpSetShards:  {name: "SET_SHARDS", traits: writes | repeatable, action: "shard set"},

	OpOpenWill: {name: "OPEN_WILL", traits: unthrottled},
	OpWill:     {name: "WILL", traits: unthrottled},

	OpFollowLog:  {name: "FOLLOW_LOG", traits: repeatable | lookup | dataAnswer | aliasesFrame},
	OpHandOver:   {name: "HAND_OVER", traits: reserved},
	OpRetireSite: {name: "RETIRE_SITE", traits: repeatable | lookup},
	OpMove:       {name: "MOVE", traits: lookup, action: "broker move"},
	OpReadLog:    {name: "READ_LOG", traits: repeatable | lookup | dataAnswer | aliasesFrame},

	OpCompareSites: {name: "COMPARE_SITES", traits: repeatable | lookup},
	OpForgetSite:   {name: "FORGET_SITE", traits: lookup, action: "broker forget-site"},

	OpSessionEnded:    {name: "SESSION_ENDED"},
	OpDrain:           {name: "DRAIN"},
	OpCancelled:       {name: "CANCELLED", feature: FeatureCancel},
	OpLeaseChanged:    {name: "LEASE_CHANGED", feature: FeatureLeaseChanged},
	OpFilterDiffers:   {name: "FILTER_DIFFERS", feature: FeatureFilterDiffers},
	OpQueuesChanged:   {name: "QUEUES_CHANGED", feature: FeatureAssigned},
	OpGroupByKey:      {name: "GROUP_BY_KEY", feature: FeatureGroupByKey},
	OpPrefetchRevoked: {name: "PREFETCH_REVOKED", feature: FeaturePrefetchRevoked},
	OpJobWaited:       {name: "JOB_WAITED", feature: FeatureLeaving},
	OpStartOutcome:    {name: "START_OUTCOME"},
	OpGoodbye:         {name: "GOODBYE"},
}

// Opcodes lists every opcode in the order of their numbers.
func Opcodes() []Opcode {
	var list []Opcode
	for o := range opcodeTable {
		if opcodeTable[o].name != "" {
			list = append(list, Opcode(o))
		}
	}
	return list
}

// String returns the name of o in the protocol reference, such as "POP".
func (o Opcode) String() string {
	if name := opcodeTable[o].name; name != "" {
		return name
	}
	return fmt.Sprintf("OPCODE_%#02x", uint8(o))
}

func (o Opcode) has(t traits) bool { return opcodeTable[o].traits&t != 0 }

// IsRequest reports whether o is a request that a broker of this version serves.
func (o Opcode) IsRequest() bool {
	return o < firstPush && opcodeTable[o].name != "" && !o.has(reserved)
}

// IsPush reports whether o is a push that a broker of this version sends.
func (o Opcode) IsPush() bool { return o >= firstPush && opcodeTable[o].name != "" }

const firstPush Opcode = 0x80

// Writes reports whether serving the request may append to the log.
func (o Opcode) Writes() bool { return o.has(writes) }

// Repeatable reports whether a client may send the request again, unchanged, when its answer was lost. Such a request
// only reads, or the broker recognizes the repetition: an ack by its receipt, CHANGE_INVISIBLE by its ordinal, REGISTER
// by its nonce, and POP by its pop id. SEND is not repeatable, because that depends on its sequence numbers.
func (o Opcode) Repeatable() bool { return o.has(repeatable) }

// OfSession reports whether the request belongs to a session, which is the first field of its body.
func (o Opcode) OfSession() bool { return o.has(ofSession) }

// UsesSessionCredit reports whether the request counts against the second credit of FeatureSessionCredit. WAIT and
// END_WAIT do, so that waits for jobs and SENDs never delay each other.
func (o Opcode) UsesSessionCredit() bool { return o.has(ofSession|waits) || o == OpEndWait }

// AsksForWork reports whether a session gets messages or queues by the request. The user needs the right to consume for
// it, but not for finishing the work that the session already has.
func (o Opcode) AsksForWork() bool { return o.has(asksForWork) }

// Waits reports whether the request may wait at the broker until there are messages, or until a job has ended.
func (o Opcode) Waits() bool { return o.has(waits) }

// Urgent reports whether a client should send the request ahead of those that it has queued.
func (o Opcode) Urgent() bool { return o.has(urgent) }

// Unthrottled reports whether the request counts against the limits of its user, but is never answered with THROTTLED.
func (o Opcode) Unthrottled() bool { return o.has(unthrottled) }

// IsLookup reports whether the request counts against MaxLookups. JOIN_TOPIC is no lookup, although it counts in the
// rare case that it starts at a time: it must not wait behind lists, and its sender repeats it if it is refused.
func (o Opcode) IsLookup() bool { return o.has(lookup) }

// IsJobLookup reports whether a lookup counts against MaxJobLookups instead, if the broker has that limit.
func (o Opcode) IsJobLookup() bool { return o.has(findsOneJob) }

// LargeAnswerBytes estimates the size of the largest answer to a request whose answer can be far larger than the
// request itself. It is 0 for all other opcodes.
func (o Opcode) LargeAnswerBytes() int {
	switch {
	case o.has(dataAnswer):
		return MaxPopBytes
	case o.has(listAnswer):
		return 1 << 20 // a list of 10,000 topics
	}
	return 0
}

// AnswerAliasesFrame reports whether the decoded answer points into the bytes of its frame, so that the caller must not
// reuse that buffer.
func (o Opcode) AnswerAliasesFrame() bool { return o.has(aliasesFrame) }

// Action returns the name of the request in the action log, which is the command that sends it. It is empty for a
// request that only reads, or that concerns only the messages, leases and sessions of its sender.
func (o Opcode) Action() string { return opcodeTable[o].action }

// Feature returns the feature that a connection needs to get the push. It is 0 if every connection gets the push, and
// for requests. The owner of an assigned queue gets CANCELLED by FeaturePrefetchRevoked instead.
func (o Opcode) Feature() uint64 { return opcodeTable[o].feature }
