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
//wire:layout "SUBSCRIBE answer" Created
type SubscribeAnswer struct {
	Created bool // false: the group was already bound to the topic, with the same filter
}

// Validate checks the names and the tags.
func (m *SubscribeRequest) Validate() error {
	return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic), checkFilterTags(m.Tags))
}
