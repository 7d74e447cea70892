package front

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// What became of a group's rules is told as the options that do it.
func TestRulesAsOptions(t *testing.T) {
	for want, r := range map[string]protocol.GroupRules{
		"--assigned --move-within 5s":        {Assigned: true, MoveMs: 5000},
		"--ordered=false --assigned=false":   {Unordered: true, Unassigned: true},
		"--max-failures 5 --on-stalled mark": {MaxFailures: 5, OnStalled: protocol.OnStalledMarkAgain},
	} {
		if got := r.Flags(); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestTheActionLogShowsTheBudgetOfAKey(t *testing.T) {
	for want, r := range map[string]protocol.ChangeLimitsRequest{
		"--budget 90000/m":              {Budget: 90_000, BudgetPeriodMs: 60_000},
		"--budget -1":                   {Budget: protocol.UnlimitedUnits},
		"--budget 5/s --resume":         {Budget: 5, BudgetPeriodMs: 1000, PauseMs: protocol.EndPause},
		"--running 2 --budget 5/s":      {Running: 2, Budget: 5, BudgetPeriodMs: 1000, PauseMs: protocol.EndPause},
		"--budget 5/s --pause --for 1s": {Budget: 5, BudgetPeriodMs: 1000, PauseMs: 1000},
	} {
		if got := limitOptions(&r); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

// Who adds a request decides whether it is an action, which the log of actions notes, or not: then it stands here.
func TestEveryRequestIsAnActionOrNot(t *testing.T) {
	reads := []protocol.Opcode{
		protocol.OpPeek, protocol.OpFindMessage, protocol.OpListLeases, protocol.OpListSessions, protocol.OpListStalled, protocol.OpShowAttempts, protocol.OpListDead,
		protocol.OpListDelayed, protocol.OpListTopics, protocol.OpListTopicRules, protocol.OpListGroups, protocol.OpShowGroup, protocol.OpShowRules, protocol.OpListBacklog, protocol.OpStats,
		protocol.OpListActions, protocol.OpMeasureGroup, protocol.OpShowDemand, protocol.OpListUsers, protocol.OpListKeys, protocol.OpShowTimeline, protocol.OpListTasks,
		protocol.OpListHidden, protocol.OpListFailures, protocol.OpListMembers, protocol.OpPeekDelayed, protocol.OpFindDelayed,
		protocol.OpListWaiting, protocol.OpListBlockedKeys, protocol.OpShowKeyQueues, protocol.OpShowShards, protocol.OpShowSources,
		protocol.OpListUniqueRules, protocol.OpListSchedules, protocol.OpWait, protocol.OpListSteps, protocol.OpShowOutbox, protocol.OpShowRights,
		protocol.OpReadBackup, protocol.OpFollowLog, protocol.OpReadLog, protocol.OpEndBackup, protocol.OpQueryOffset, protocol.OpListOpen,
	}
	// What a client does with its own messages, leases and sessions.
	own := []protocol.Opcode{
		protocol.OpSend, protocol.OpPop, protocol.OpAck, protocol.OpChangeInvisible, protocol.OpCheckpoint,
		protocol.OpFail, protocol.OpFinish, protocol.OpOutput, protocol.OpEndWait, protocol.OpStep, protocol.OpOpenWill, protocol.OpWill,
		protocol.OpReportRunning, protocol.OpListRunning, protocol.OpBook, protocol.OpCorrectBooking,
		protocol.OpRegister, protocol.OpHeartbeat, protocol.OpUnregister, protocol.OpProgress, protocol.OpReportStalled, protocol.OpDeclareTasks,
		protocol.OpJoinTopic, protocol.OpGiveUpQueues, protocol.OpPull, protocol.OpCommitOffset, protocol.OpHoldKey,
		protocol.OpDeclare, // the leader logs each change that follows from it
	}
	fr := openLoop(t).front
	for _, code := range protocol.Opcodes() {
		// Another site repeats its requests without a login, so it must not be able to fill the action log.
		if _, err := fr.handler(code); err != nil || hasProof(code) {
			continue
		}
		if other := slices.Contains(reads, code) || slices.Contains(own, code); (code.Action() != "") == other {
			t.Errorf("%s: its action is %q. If it changes something for others than its sender, it has one in the table; else it stands in this test",
				code, code.Action())
		}
	}
}
