package send

import (
	"strings"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/protocol"
)

// PrepareUniqueUntil checks a PUT_TOPIC that makes keys unique until started or ended, and fills in the default unique
// key time of such topics. It leaves other requests unchanged.
func (sd *Sender) PrepareUniqueUntil(r *protocol.PutTopicRequest) error {
	next := protocol.TopicRules{}.With(r.Rules).UniqueUntil
	if next == protocol.UniqueUntilWindow {
		return nil
	}
	if strings.HasPrefix(r.Name, protocol.DeadLetterPrefix) {
		return request.Refusal(protocol.Invalid, 0,
			"a topic of dead letters must keep unique-until window, which prevents double copies")
	}
	if r.UniqueKeyMs == 0 {
		r.UniqueKeyMs = protocol.DefaultUniqueJobMs
		if slot, ok := sd.State.Topics.Named(r.Name); ok {
			x := sd.State.Topics.At(slot)
			r.UniqueKeyMs = x.Rules.UniqueUntil.UniqueKeyMsAfter(next, x.UniqueKeyMs)
		}
	}
	return nil
}
