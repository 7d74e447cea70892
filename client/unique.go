package client

import "github.com/leasemq/leasemq/protocol"

// UniqueUntil says until when a topic drops messages that repeat a Message.UniqueKey. TopicOptions.UniqueKeyFor is the
// upper bound in every case, and counts from the send.
//
// If several groups read the topic, the key is free as soon as one of them has started or ended the job. If no group
// reads it, the key is taken while the topic stores the job.
type UniqueUntil string

const (
	// UniqueUntilWindow keeps the key taken for all of UniqueKeyFor, whatever happens to the job. It is the default,
	// and the right choice if keys protect against repeated sends, as in an outbox.
	UniqueUntilWindow UniqueUntil = "window"
	// UniqueUntilStarted frees the key when the job is first delivered, so a job that is sent during the run runs too.
	UniqueUntilStarted UniqueUntil = "started"
	// UniqueUntilEnded frees the key when the job is done, cancelled or dead.
	UniqueUntilEnded UniqueUntil = "ended"
)

// rule returns u as a request has it. It returns false if u is none of the constants.
func (u UniqueUntil) rule() (protocol.TopicRuleValue, bool) {
	value, err := protocol.TopicRuleNumbered(protocol.TopicRuleUniqueUntil).ParseWord(string(u))
	return protocol.TopicRuleValue{Number: protocol.TopicRuleUniqueUntil, Value: value}, err == nil
}
