// Package unsubscribed defines the tag filter of a group that has stopped reading a topic. No record of the log deletes
// a single subscription, so the subscription stays, with a filter that has only a reserved tag.
package unsubscribed

import "github.com/leasemq/leasemq/codec"

// Tag is the reserved tag.
const Tag = "leasemq-unsubscribed"

var tagHash = codec.TagHash(Tag)

// Is reports whether the tag hashes of a filter are those of an unsubscribed group.
func Is(filter []uint64) bool { return len(filter) == 1 && filter[0] == tagHash }
