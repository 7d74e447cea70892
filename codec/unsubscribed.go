package codec

// UnsubscribedTag is the only tag in the filter of a group that has stopped reading a topic. No record of the log deletes
// a single subscription, so the subscription stays, with a filter that has only this reserved tag.
const UnsubscribedTag = "leasemq-unsubscribed"

var unsubscribedHash = TagHash(UnsubscribedTag)

// IsUnsubscribed reports whether the tag hashes of a filter are those of an unsubscribed group.
func IsUnsubscribed(filter []uint64) bool { return len(filter) == 1 && filter[0] == unsubscribedHash }
