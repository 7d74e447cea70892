package protocol

import "cmp"

// SetFilterRequest replaces the tag filter with which a group reads a topic.
//
//wire:layout "SET_FILTER request" snake_case Group:name Topic:name Tags:max=MaxFilterTags,as=Tag DryRun
type SetFilterRequest struct {
	Group  string
	Topic  string
	Tags   []string // empty accepts every message
	DryRun bool     // report the effect without changing anything
}

// SetFilterAnswer describes the effect of a change of the filter.
//
//wire:layout "SET_FILTER answer" Changed Skipped Waiting Has Shared
type SetFilterAnswer struct {
	Changed bool   // false if the group already has this filter
	Skipped uint64 // messages that the group has skipped so far; they stay skipped
	Waiting uint64 // requeued messages; those that the new filter rejects are skipped at their next turn

	// Only a dry run sets the following fields. The broker stores only hashes of tags, so it cannot list the tags.
	Has    uint8  // number of tags in the group's current filter
	Shared uint16 // bit i is set if tag i of the request is in the current filter
}

// FilterDiffers is pushed when a pop has no filter, or more tags than the group's filter. The pop gets only the
// messages that the group's filter accepts. The push needs FeatureFilterDiffers, and is sent once for each session and
// topic.
//
//wire:layout "FILTER_DIFFERS push" Session Topic:name
type FilterDiffers struct {
	Session uint64
	Topic   string
}

// Validate checks names and tags.
func (m *SetFilterRequest) Validate() error {
	return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic), checkFilterTags(m.Tags))
}

func checkFilterTags(tags []string) error {
	if len(tags) > MaxFilterTags {
		return invalid(MaxFilterTags, "%d filter tags, limit %d", len(tags), MaxFilterTags)
	}
	for _, tag := range tags {
		if err := checkText("filter tag", tag, 1); err != nil {
			return err
		}
	}
	return nil
}
