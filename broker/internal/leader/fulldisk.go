package leader

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/protocol"
)

const runningBackupText = "a backup that has yet to read them. Let it finish, or stop it and wait a minute"

// explainFullDisk extends the refusal of a send with what keeps the log.
func (ld *Leader) explainFullDisk(o *request.Request) {
	var why string
	switch k := ld.Retention.Kept(); {
	case k != nil && k.Advice != "":
		why = k.Advice
		if !maySeeAll(o, protocol.NamesOfTopics, k.AllTopics) || !maySeeAll(o, protocol.NamesOfGroups, k.AllGroups) {
			why = "the log is kept for unfinished jobs or results that this user may not see. To find them, an operator can run: leasemq topic list"
		}
		if !ld.Policy.Load().DeletesEarly() {
			why = "--retention keeps even dropped jobs unless --retention-size is set, and that " + why
		}
	case ld.Retention.AwaitsStandby():
		why = "finished messages are kept for a standby that is behind. Let it catch up, or stop it"
	case ld.Retention.AwaitsReader() && ld.Options.Cluster:
		why = "finished messages are kept for a node that is behind, or for " + runningBackupText
	case ld.Retention.AwaitsReader():
		why = "finished messages are kept for " + runningBackupText
	default:
		return
	}
	o.Refuse(o.Status, o.Why.Detail, o.Why.Message+". Note that "+why)
}

func maySeeAll(o *request.Request, of protocol.NamesOf, names []string) bool {
	return !slices.ContainsFunc(names, func(name string) bool { return !request.MaySee(o.User, of, name) })
}
