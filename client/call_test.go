package client

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// A request is repeated by itself only where that is known to do no harm.
func TestWhatIsRepeated(t *testing.T) {
	repeated := map[protocol.Opcode]bool{
		protocol.OpRegister: true, protocol.OpHeartbeat: true, protocol.OpUnregister: true,
		protocol.OpPop: true, protocol.OpAck: true, protocol.OpChangeInvisible: true, protocol.OpCheckpoint: true,
		protocol.OpJoinTopic: true, protocol.OpGiveUpQueues: true, protocol.OpPull: true, protocol.OpCommitOffset: true, protocol.OpQueryOffset: true,
		protocol.OpPeek: true, protocol.OpStats: true, protocol.OpListTopics: true, protocol.OpListTopicRules: true, protocol.OpListGroups: true,
		protocol.OpShowGroup: true, protocol.OpListBacklog: true, protocol.OpMeasureGroup: true, protocol.OpListKeys: true, protocol.OpListDelayed: true,
		protocol.OpFindMessage: true, protocol.OpShowAttempts: true, protocol.OpListDead: true, protocol.OpListLeases: true, protocol.OpListSessions: true, protocol.OpListStalled: true, protocol.OpListActions: true, protocol.OpListUsers: true,
		protocol.OpRetryDead: true, protocol.OpDropDead: true,
		protocol.OpBeginBackup: true, protocol.OpReadBackup: true, protocol.OpEndBackup: true,
	}
	for n := range 256 {
		if code := protocol.Opcode(n); (lossOf(code) == lossRepeat) != repeated[code] {
			t.Errorf("%s is repeated: %t", code, !repeated[code])
		}
	}
}
