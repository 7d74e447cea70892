package protocol

// Features are optional parts of the protocol. HELLO lists those that the client knows, and its answer lists the subset
// that the broker also has. That subset applies until the connection ends. If either side lacks a feature, the protocol
// works as it does without it.
//
// The list is complete. The protocol now grows by new opcodes and by the versions that HELLO negotiates.
const (
	// FeatureSessionCredit: requests of sessions and waits (Opcode.UsesSessionCredit) have their own credit, of the same
	// size as the credit for all other requests. A session also has the pop slots 0 to MaxPopSlotWide.
	FeatureSessionCredit uint64 = 1 << 0

	// FeatureInFlight: the answer to REGISTER ends with RegisterAnswer.MaxInFlight.
	FeatureInFlight uint64 = 1 << 1

	// FeatureCloseGrace: a HEARTBEAT may end with HeartbeatRequest.CloseGraceMs.
	FeatureCloseGrace uint64 = 1 << 2

	// FeatureUnseen: CHANGE_INVISIBLE accepts CauseUnseen.
	FeatureUnseen uint64 = 1 << 3

	// FeatureRefusal: the answer to SEND may end with SendAnswer.Refusal.
	FeatureRefusal uint64 = 1 << 4

	// FeatureListPages: a LIST_DELAYED may end with ListDelayedRequest.Behind, and its answer with
	// ListDelayedAnswer.Next.
	FeatureListPages uint64 = 1 << 5

	// FeatureRuleList: CREATE_GROUP, UPDATE_GROUP and the answer to SHOW_GROUP may end with a list of rules.
	FeatureRuleList uint64 = 1 << 6

	// FeatureReject: CHANGE_INVISIBLE accepts CauseReject.
	FeatureReject uint64 = 1 << 7

	// FeatureCancel: the broker pushes CANCELLED.
	FeatureCancel uint64 = 1 << 8

	// FeatureLeaseChanged: the broker pushes LEASE_CHANGED.
	FeatureLeaseChanged uint64 = 1 << 9

	// FeatureProgress: the broker supports PROGRESS.
	FeatureProgress uint64 = 1 << 10

	// FeatureLogin: the client can log in. In the answer to HELLO, it means that the broker has users and requires a
	// login.
	FeatureLogin uint64 = 1 << 11

	// FeatureFilterDiffers: the broker pushes FILTER_DIFFERS.
	FeatureFilterDiffers uint64 = 1 << 14

	// FeatureOwnLengths: a POP answer may contain leases that are shorter than the group's default, because their
	// messages request that. Without this feature, a message can only lengthen its lease.
	FeatureOwnLengths uint64 = 1 << 15

	// FeatureDuplicates: the answer to SEND may end with SendAnswer.Duplicates.
	FeatureDuplicates uint64 = 1 << 38

	// FeatureKeyOrder: the queue of a SEND may be AnyQueueInKeyOrder.
	FeatureKeyOrder uint64 = 1 << 39

	// FeatureResume: a SEND may have FlagResume. After the broker has answered one SEND with THROTTLED, it throttles
	// every SEND on the connection until one has that flag. A later SEND therefore cannot overtake one that must be
	// repeated.
	FeatureResume uint64 = 1 << 20

	// FeatureByKey: the answer to REGISTER ends with RegisterAnswer.ByKey.
	FeatureByKey uint64 = 1 << 16

	// FeatureAssigned: the broker supports assigned groups, and pushes QUEUES_CHANGED.
	FeatureAssigned uint64 = 1 << 21

	// FeatureStalled: the answer to LIST_SESSIONS may end with ListSessionsAnswer.Stalled, and the broker knows
	// LIST_STALLED.
	FeatureStalled uint64 = 1 << 22

	// FeatureGroupByKey: the broker pushes GROUP_BY_KEY.
	FeatureGroupByKey uint64 = 1 << 23

	// FeatureUnratedKeys: RegisterAnswer.ByKey may be KeysUnrated, and GROUP_BY_KEY may end with GroupByKey.Unrated.
	FeatureUnratedKeys uint64 = 1 << 51

	// FeatureAnswersRevoked: after LEASE_CHANGED has ended a lease in a group with key rules, the client acks or
	// releases the message as soon as its handler has returned. The broker can therefore hold the key until then.
	FeatureAnswersRevoked uint64 = 1 << 35

	// FeaturePrefetchRevoked: the broker pushes PREFETCH_REVOKED and CANCELLED to the owners of assigned queues.
	FeaturePrefetchRevoked uint64 = 1 << 36

	// FeatureStalledHandlers: the answer to HEARTBEAT may end with HeartbeatAnswer.StalledMs, and the broker knows
	// REPORT_STALLED.
	FeatureStalledHandlers uint64 = 1 << 41

	// FeatureEndings: the answers to FIND_MESSAGE and CANCEL may end with a list of endings.
	FeatureEndings uint64 = 1 << 42

	// FeatureHistories: the broker knows FAIL. The answer to SHOW_ATTEMPTS may end with ShowAttemptsAnswer.Traceback.
	// With FeatureEndings, the answer to FIND_MESSAGE may end with FindMessageAnswer.Counted.
	FeatureHistories uint64 = 1 << 52

	// FeatureListedTags: the answers to LIST_DEAD and LIST_OPEN end with the tags of their rows, if they have rows.
	FeatureListedTags uint64 = 1 << 53

	// FeatureHoldups: the answer to LIST_BACKLOG may end with ListBacklogAnswer.Holdups.
	FeatureHoldups uint64 = 1 << 60

	// FeatureFair: the answer to SHOW_RULES may have the rule Fair. Clients without it reject a rule that they do not know.
	FeatureFair uint64 = 1 << 61

	// FeatureTasks: the broker knows DECLARE_TASKS and LIST_TASKS. The answers to LIST_LEASES and LIST_DELAYED may end
	// with the tags of their rows, and that to LIST_SCHEDULES with ListSchedulesAnswer.Runs. LIST_OPEN and WAIT report the
	// reason of a postponement, and WAIT may report WaitPostponed and WaitBusy.
	FeatureTasks uint64 = 1 << 62

	// FeaturePrograms: a DECLARE_TASKS may end with DeclareTasksRequest.Program.
	FeaturePrograms uint64 = 1 << 37

	// FeatureSignalValues: the answer to SIGNAL may be SignalDiffers, and MaxJobLookups applies.
	FeatureSignalValues uint64 = 1 << 46

	// FeatureAttemptTimes: the answer to LIST_TASKS ends with ListTasksAnswer.Attempts, if it has rows.
	FeatureAttemptTimes uint64 = 1 << 33

	// FeatureSuspects: the answer to LIST_LEASES may end with ListLeasesAnswer.Suspects.
	FeatureSuspects uint64 = 1 << 34

	// FeatureCluster: the broker is a node of a cluster. Another node takes over if it fails, so a client cannot assume
	// that leases stop running while the broker is unreachable. A close grace is at least ClusterCloseGraceMs. A single
	// broker never answers with this feature.
	FeatureCluster uint64 = 1 << 24

	// FeatureRelayed: the client wants to know whether it has reached the leader directly. In the answer to HELLO, it
	// means that another node of the cluster relays the connection.
	FeatureRelayed uint64 = 1 << 25

	// FeaturePriorities: the broker reads the priority of a message, and refuses a message whose priority cannot apply.
	FeaturePriorities uint64 = 1 << 44

	// FeatureMemberDetails: the answer to LIST_MEMBERS may end with details of each member.
	FeatureMemberDetails uint64 = 1 << 45

	// FeatureSupersede: a HELLO may end with HelloRequest.ClientID and HelloRequest.Connection.
	FeatureSupersede uint64 = 1 << 47

	// FeatureResults: the broker supports WAIT, FINISH and OUTPUT.
	FeatureResults uint64 = 1 << 56

	// FeatureStoresResults: the broker stores results.
	FeatureStoresResults uint64 = 1 << 57

	// FeatureAnswered: SendRequest.Sequence tells the broker which sequence numbers the producer will not send again.
	FeatureAnswered uint64 = 1 << 58

	// FeatureWaitDetails: the broker supports END_WAIT. A WAIT may end with WaitRequest.KnowsCut, and its answer with
	// WaitAnswer.OutputCut and the fields after it.
	FeatureWaitDetails uint64 = 1 << 59

	// FeatureSteps: the broker supports STEP, LIST_STEPS, SIGNAL and CauseSuspended, sets LeaseRow.Steps, and reports
	// suspended jobs as such. Without it, they appear as retrying.
	FeatureSteps uint64 = 1 << 54

	// FeatureStepRecovery: the broker supports RESUME_JOB, SignalRequest.Key, and the operations of STEP from SaveFailure
	// on. It lists the steps of finished jobs, and sets ListStepsAnswer.Details and ResetGroupAnswer.Suspended.
	FeatureStepRecovery uint64 = 1 << 55

	// FeatureMemoryHold: the answer to LIST_BACKLOG may end with ListBacklogAnswer.MemoryHolds. With FeatureTasks, WAIT may
	// report WaitMemory.
	FeatureMemoryHold uint64 = 1 << 49
	// FeatureDiskHold: the answer to LIST_BACKLOG may end with ListBacklogAnswer.DiskHolds. It requires FeatureMemoryHold.
	FeatureDiskHold uint64 = 1 << 12

	// FeatureHoldupReasons: the answer to LIST_BACKLOG may end with ListBacklogAnswer.Reasons and HeldUp. With
	// FeatureWaitDetails, the answer to WAIT may end with WaitAnswer.HoldupCause and HoldupText. A new reason needs no further
	// feature.
	FeatureHoldupReasons uint64 = 1 << 50

	// FeatureExpiringTopics: the answer to LIST_BACKLOG may end with ListBacklogAnswer.Expiring.
	FeatureExpiringTopics uint64 = 1 << 19

	// FeatureReplace: a message in a SEND may have the flag of codec.Message.Replace.
	FeatureReplace uint64 = 1 << 30

	// FeatureDelayedKeys: with FeatureTasks, the answer to LIST_DELAYED may end with ListDelayedAnswer.UniqueKeys.
	FeatureDelayedKeys uint64 = 1 << 31

	// FeatureListIDs: a FIND_DELAYED may end with FindDelayedRequest.ListID.
	FeatureListIDs uint64 = 1 << 40

	// FeatureWills: the broker supports OPEN_WILL and WILL. A HEARTBEAT may end with HeartbeatRequest.Will, the answer
	// to HELLO with HelloAnswer.ClientPort, and the answer to LIST_SESSIONS with ListSessionsAnswer.HandOvers.
	FeatureWills uint64 = 1 << 26

	// FeatureDirectWills: an OPEN_WILL may end with OpenWillRequest.Dialed.
	FeatureDirectWills uint64 = 1 << 27

	// FeatureLeaving: a HEARTBEAT may end with HeartbeatRequest.Leaving, and an OPEN_WILL with
	// OpenWillRequest.KeepsPort. The broker also recognizes a will whose carrier was held by a worker's guard.
	FeatureLeaving uint64 = 1 << 13

	// FeatureShard: the answer to HELLO may end with HelloAnswer.Shard.
	FeatureShard uint64 = 1 << 17

	// FeatureShardList: a SEND result may have the cause SendWrongShard, and the answer may end with SendAnswer.Shards.
	FeatureShardList uint64 = 1 << 48

	// FeatureLeaseClock: the answer to HEARTBEAT may end with HeartbeatAnswer.LeaseClockMs.
	FeatureLeaseClock uint64 = 1 << 28

	// FeatureSites: the answer to HELLO may end with HelloAnswer.Site, and that to FOLLOW_LOG with
	// FollowLogAnswer.Moved.
	FeatureSites uint64 = 1 << 18

	// FeatureStandbys: the answer to HEARTBEAT may end with HeartbeatAnswer.HasStandby.
	FeatureStandbys uint64 = 1 << 43

	// FeatureRuns: the answer to POP may end with PopAnswer.Members, and an ACK may abbreviate their receipts. It is not
	// part of Features, because a program that reads only PopAnswer.Rows would miss messages.
	FeatureRuns uint64 = 1 << 29

	// Features is the set of all features that this version knows, except for FeatureRuns.
	Features = FeatureDuplicates |
		FeatureSuspects | FeatureWills | FeatureDirectWills | FeatureLeaving | FeatureShard | FeatureShardList |
		FeatureSteps | FeatureStepRecovery | FeatureSignalValues |
		FeatureExpiringTopics |
		FeatureHistories | FeatureListedTags |
		FeatureStalledHandlers | FeatureEndings | FeatureLeaseClock |
		FeaturePriorities | FeatureSites | FeatureStandbys |
		FeatureHoldups | FeatureMemoryHold | FeatureDiskHold | FeatureHoldupReasons | FeatureFair | FeatureTasks |
		FeatureSupersede | FeatureAnswered | FeatureReplace | FeatureDelayedKeys | FeatureListIDs |
		FeatureResults | FeatureStoresResults | FeatureWaitDetails |
		FeatureCluster | FeatureRelayed |
		FeatureMemberDetails | FeatureAttemptTimes | FeaturePrograms |
		FeatureSessionCredit | FeatureInFlight | FeatureCloseGrace | FeatureUnseen | FeatureRefusal | FeatureListPages | FeatureRuleList | FeatureReject |
		FeatureCancel | FeatureLeaseChanged | FeatureProgress | FeatureLogin | FeatureFilterDiffers | FeatureOwnLengths | FeatureResume | FeatureByKey | FeatureAssigned |
		FeatureAnswersRevoked |
		FeaturePrefetchRevoked | FeatureKeyOrder |
		FeatureStalled | FeatureGroupByKey | FeatureUnratedKeys
)
