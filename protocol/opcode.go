package protocol

// Opcode identifies the operation of a frame. An answer has the opcode of its request. Opcodes from 0x80 on are pushes,
// which the broker sends with request id 0. The numbers are part of the wire format and are never reused. Each opcode
// has a row in opcode_table.go.
type Opcode uint8

const (
	OpHello           Opcode = 0x01
	OpRegister        Opcode = 0x02
	OpHeartbeat       Opcode = 0x03
	OpUnregister      Opcode = 0x04
	OpSend            Opcode = 0x05
	OpPop             Opcode = 0x06
	OpAck             Opcode = 0x07
	OpChangeInvisible Opcode = 0x08
	OpReject          Opcode = 0x09 // reserved; the broker answers UNSUPPORTED
	OpPull            Opcode = 0x0a
	OpCommitOffset    Opcode = 0x0b
	OpQueryOffset     Opcode = 0x0c
	OpRecall          Opcode = 0x0d
	OpPeek            Opcode = 0x0e
	OpReschedule      Opcode = 0x0f
	OpListDelayed     Opcode = 0x10
	OpFindMessage     Opcode = 0x11
	OpCheckpoint      Opcode = 0x12
	OpShowAttempts    Opcode = 0x13
	OpListDead        Opcode = 0x14
	OpRetryDead       Opcode = 0x15
	OpDropDead        Opcode = 0x16
	OpCancel          Opcode = 0x17
	OpListLeases      Opcode = 0x18
	OpChangeLease     Opcode = 0x19
	OpListSessions    Opcode = 0x1a
	OpFenceSession    Opcode = 0x1b
	OpProgress        Opcode = 0x1c
	OpWait            Opcode = 0x1d
	OpFinish          Opcode = 0x1e
	OpOutput          Opcode = 0x1f
	OpEndWait         Opcode = 0x74
	OpStep            Opcode = 0x75
	OpListSteps       Opcode = 0x76
	OpSignal          Opcode = 0x77
	OpResumeJob       Opcode = 0x7a

	OpCreateTopic    Opcode = 0x20
	OpUpdateTopic    Opcode = 0x21
	OpDeleteTopic    Opcode = 0x22
	OpListTopics     Opcode = 0x23
	OpPurgeTopic     Opcode = 0x24
	OpPutTopic       Opcode = 0x25
	OpListTopicRules Opcode = 0x26
	OpCreateGroup    Opcode = 0x28
	OpUpdateGroup    Opcode = 0x29
	OpStateRules     Opcode = 0x5c
	OpDeleteGroup    Opcode = 0x2a
	OpListGroups     Opcode = 0x2b
	OpShowGroup      Opcode = 0x2c
	OpShowRules      Opcode = 0x7c
	OpListBacklog    Opcode = 0x2d
	OpMeasureGroup   Opcode = 0x2e
	OpShowDemand     Opcode = 0x27
	OpResetGroup     Opcode = 0x2f
	OpStats          Opcode = 0x30
	OpListActions    Opcode = 0x31
	OpLogin          Opcode = 0x32
	OpPutUser        Opcode = 0x33
	OpDeleteUser     Opcode = 0x34
	OpListUsers      Opcode = 0x35
	OpShowRights     Opcode = 0x5e
	OpBeginBackup    Opcode = 0x36
	OpReadBackup     Opcode = 0x37
	OpEndBackup      Opcode = 0x38
	OpSetFilter      Opcode = 0x39
	OpSetKeyLimit    Opcode = 0x3c
	OpListKeys       Opcode = 0x3d
	OpJoinTopic      Opcode = 0x3e
	OpGiveUpQueues   Opcode = 0x3f
	OpListStalled    Opcode = 0x42
	OpListHidden     Opcode = 0x6e
	OpPrepareStop    Opcode = 0x44
	OpListMembers    Opcode = 0x45
	OpChangeCluster  Opcode = 0x46
	OpShowOutbox     Opcode = 0x47
	OpSubscribe      Opcode = 0x60
	OpListFailures   Opcode = 0x61
	OpListOpen       Opcode = 0x62
	OpChangeOpen     Opcode = 0x63
	OpReportStalled  Opcode = 0x64
	OpHoldKey        Opcode = 0x6a
	OpShowTimeline   Opcode = 0x65
	OpPeekDelayed    Opcode = 0x72
	OpFail           Opcode = 0x5a
	OpShowKeyQueues  Opcode = 0x5b
	OpFindDelayed    Opcode = 0x73

	OpPutSchedule    Opcode = 0x66
	OpDeleteSchedule Opcode = 0x67
	OpListSchedules  Opcode = 0x68
	OpChangeSchedule Opcode = 0x69

	OpPutUniqueRules  Opcode = 0x57
	OpListUniqueRules Opcode = 0x58

	OpDeclare     Opcode = 0x48
	OpPutRules    Opcode = 0x49
	OpHandBack    Opcode = 0x4a
	OpShowSources Opcode = 0x4b
	OpKeepFilter  Opcode = 0x4f

	OpDeclareTasks Opcode = 0x78
	OpListTasks    Opcode = 0x79

	OpListBlockedKeys Opcode = 0x7b
	OpListWaiting     Opcode = 0x71
	OpBook            Opcode = 0x6c
	OpCorrectBooking  Opcode = 0x6d
	OpChangeLimits    Opcode = 0x6b

	OpOpenWill Opcode = 0x7d
	OpWill     Opcode = 0x7e

	OpFollowLog  Opcode = 0x50
	OpHandOver   Opcode = 0x51 // reserved; the broker answers UNSUPPORTED
	OpMove       Opcode = 0x52
	OpReadLog    Opcode = 0x53
	OpRetireSite Opcode = 0x55

	OpCompareSites Opcode = 0x4c
	OpForgetSite   Opcode = 0x4d

	OpNoteBroadcast Opcode = 0x54

	OpReportRunning Opcode = 0x56
	OpListRunning   Opcode = 0x5f

	OpShowShards Opcode = 0x59
	OpSetShards  Opcode = 0x5d

	// OpSessionEnded is pushed when a session that the connection has used ends (body: SessionEnded).
	OpSessionEnded Opcode = 0x80
	// OpDrain is pushed when the broker begins to shut down gracefully (no body).
	OpDrain Opcode = 0x81
	// OpCancelled is pushed when a message that a session of the connection holds is cancelled (body: Cancelled).
	OpCancelled Opcode = 0x82
	// OpLeaseChanged is pushed when an operator or the broker changes a lease that a session of the connection holds
	// (body: LeaseChanged).
	OpLeaseChanged Opcode = 0x83
	// OpFilterDiffers is pushed when a session on the connection pops with more tags than its group's filter has (body:
	// FilterDiffers).
	OpFilterDiffers Opcode = 0x84
	// OpQueuesChanged is pushed when the queues of a topic that a session of the connection has joined are reassigned
	// (body: QueuesChanged).
	OpQueuesChanged Opcode = 0x85
	// OpGroupByKey is pushed when a session of the connection pops and its group has gained ordering or limits by key
	// since the session began (body: GroupByKey).
	OpGroupByKey Opcode = 0x86
	// OpPrefetchRevoked is pushed when the owner of assigned queues must not start the messages that it has pulled
	// (body: PrefetchRevoked).
	OpPrefetchRevoked Opcode = 0x87
	// OpJobWaited is pushed when a session of the connection gets a job that has waited after interruptions (body:
	// JobWaited).
	OpJobWaited Opcode = 0x88
	// OpStartOutcome is pushed when a session of the connection reads a topic with a start time (body: StartOutcome).
	OpStartOutcome Opcode = 0x89
	// OpGoodbye is the last frame of a connection that the broker closes: the status of its header and
	// the text of its body (ErrorBody) say why.
	OpGoodbye Opcode = 0x8f
)
