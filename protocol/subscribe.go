package protocol

import "cmp"

// SubscribeRequest binds a group to a topic, as the group's first pop would. The group starts where its rule
// GroupRules.From says.
//
//wire:layout "SUBSCRIBE request" Group:name Topic:name Tags:max=MaxFilterTags,as=Tag
type SubscribeRequest struct {
	Group string
	Topic string
	Tags  []string // the tag filter; empty accepts every message
}

// SubscribeAnswer reports whether the request changed anything.
//
//wire:layout "SUBSCRIBE answer" Created DeletedBeforeMs:optional
type SubscribeAnswer struct {
	Created bool // false: the group was already bound to the topic, with the same filter
	// DeletedBeforeMs is as in StartOutcome; only from version 3.
	DeletedBeforeMs uint64
}

// StartOutcome is pushed when a session first names a start time for a topic, or when it binds its group at a time whose
// messages are incomplete. It needs version 3.
//
//wire:layout "START_OUTCOME push" Session DeletedBeforeMs Ignored Topic:name
type StartOutcome struct {
	Session uint64
	// DeletedBeforeMs is 0 if the topic has every message since the start time. Otherwise it is a later time, in ms since
	// 1970, and messages between the two may have been deleted.
	DeletedBeforeMs uint64
	Ignored         bool // the group was already bound to the topic
	Topic           string
}

// Validate checks the names and the tags.
func (m *SubscribeRequest) Validate() error {
	return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic), checkFilterTags(m.Tags))
}
