// Package unexported gives the program leasemq access to operations of public packages that are not part of their API.
// Each public package sets its variable when it is initialized.
package unexported

import "github.com/leasemq/leasemq/internal/system/loginlimit"

// Lookups answers questions from one node's copy of the state, which may lag behind the leader's.
type Lookups interface {
	// Format returns the newest format version that the node may write. In a cluster, every node can read it.
	Format() uint32
	// KnowsUniqueKey reports whether a topic remembers a unique key.
	KnowsUniqueKey(topic, key string) bool
	// DefaultGroup returns the group in which a wait for a job of a topic looks if it names none. It returns "" if there
	// is no such group, or if the user may not look at it.
	DefaultGroup(topic, user string) string
	// MayLook reports whether a user may read the messages of a topic.
	MayLook(topic, user string) bool
}

// LookupsOf returns the Lookups of a *broker.Engine.
var LookupsOf func(engine any) Lookups

// SetLoginLimit makes a *console.Console share a limit with the broker's other ports. It must be called before the
// console serves a request.
var SetLoginLimit func(console any, l *loginlimit.Limit)
