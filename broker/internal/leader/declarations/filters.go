package declarations

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/broker/internal/declared"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// This file applies declarations to the filters of groups, and notes who has set each filter.

// decideTopic decides what the claims of a group say about a topic.
func (dc *Declarations) decideTopic(o *request.Request, group uint32, topic string) {
	dc.DecideTasks(o, topic)
	sub, filter, ok := dc.tagFilterOf(group, topic)
	if !ok || dc.state.Sources.IsOperatorsFilter(group, sub.Topic) {
		return
	}
	wider, added := dc.withDeclaredTags(group, topic, filter)
	if len(added) > 0 {
		dc.write(group, node.SmallRecordBytes, func() {
			dc.admin.ReplaceFilter(&sub, wider)
			dc.noteChange(o, actionlog.Entry{
				Action: "group filter", Group: dc.state.Sessions.GroupName(group), Topic: topic,
				Details: "adds " + strings.Join(added, ","),
			})
		})
	}
	if dc.state.Sources.OfFilter(group, sub.Topic) == protocol.SourceStored && dc.declareAll(group, topic, wider) {
		dc.noteConsumersFilter(&sub)
	}
}

// tagFilterOf returns the subscription of a group to a topic and its filter. ok is false unless it has a filter with
// tags.
func (dc *Declarations) tagFilterOf(group uint32, topic string) (sub lease.Sub, filter []uint64, ok bool) {
	slot, ok := dc.state.Topics.Named(topic)
	if ok {
		sub, ok = dc.state.Leases.Find(group, dc.state.Topics.At(slot).ID)
	}
	if !ok {
		return sub, nil, false
	}
	filter = dc.state.Leases.Filter(sub.Slot)
	return sub, filter, len(filter) > 0 && !codec.IsUnsubscribed(filter)
}

// withDeclaredTags returns a filter with the tags that the workers of a group name, and those that it has added.
func (dc *Declarations) withDeclaredTags(group uint32, topic string, filter []uint64) (wider []uint64, added []string) {
	if len(filter) == 0 || codec.IsUnsubscribed(filter) {
		return filter, nil
	}
	for c := range dc.claimsOf(group) {
		if c.Topic != topic || c.rules.Right == declared.NoRight {
			continue
		}
		missing := slices.DeleteFunc(slices.Clone(c.Tags), func(tag string) bool { return slices.Contains(filter, codec.TagHash(tag)) })
		if hashes := node.FilterHashes(missing); len(filter)+len(hashes) <= codec.MaxFilterTags {
			filter, added = slices.Sorted(slices.Values(slices.Concat(filter, hashes))), append(added, missing...)
		}
	}
	return filter, added
}

// declareAll reports whether the workers of a group name every tag of a filter.
func (dc *Declarations) declareAll(group uint32, topic string, filter []uint64) bool {
	missing := slices.Clone(filter)
	for c := range dc.claimsOf(group) {
		if c.Topic == topic {
			named := node.FilterHashes(c.Tags)
			missing = slices.DeleteFunc(missing, func(tag uint64) bool { return slices.Contains(named, tag) })
		}
	}
	return len(missing) == 0
}

// SubscribeForPop creates the subscription of a group's first pop, which asks for the given tags. It gets no filter if
// a worker that names no tag has started meanwhile, because checkFilter has let that worker pass.
func (dc *Declarations) SubscribeForPop(group, topicSlot uint32, asked, starts []uint64) (lease.Sub, error) {
	topic := dc.state.Topics.Name(topicSlot)
	filter, _ := dc.withDeclaredTags(group, topic, asked)
	for c := range dc.claimsOf(group) {
		if c.Topic == topic && c.namesNoTag() {
			filter = nil
		}
	}
	sub, err := dc.admin.Subscribe(group, topicSlot, filter, starts)
	if err == nil && len(filter) > 0 {
		dc.noteConsumersFilter(&sub)
	}
	return sub, err
}

func (c *claim) namesNoTag() bool { return len(c.Tags) == 0 && c.key.mayConsumeTopic }

// checkFilter refuses a starting worker that names no tag, if consumers have given its group a filter. The worker may
// want every message, and the filter skips the others for good.
func (dc *Declarations) checkFilter(c *claim) error {
	sub, _, ok := dc.tagFilterOf(c.key.group, c.Topic)
	if !ok || !c.namesNoTag() || dc.state.Sources.OfFilter(sub.Group, sub.Topic) != protocol.SourceWorkers {
		return nil
	}
	command := fmt.Sprintf("leasemq group filter %s --topic %s", c.Group, c.Topic)
	return request.Refusal(protocol.FilterConflict, 0, fmt.Sprintf("this worker names no tag, but other consumers have given its group "+
		"a tag filter: to keep the filter, run %s --keep; to get every message, run %[1]s --all", command))
}

// noteConsumersFilter stores that consumers have set the filter of a subscription.
func (dc *Declarations) noteConsumersFilter(sub *lease.Sub) {
	dc.write(sub.Group, node.SmallRecordBytes, func() { dc.setFilterSource(sub.Group, sub.Topic, protocol.SourceWorkers) })
}

// ClaimFilter notes that an operator has set the filter of a group on a topic. The caller has reserved room for the
// record.
func (dc *Declarations) ClaimFilter(group, topic uint32) {
	dc.setFilterSource(group, topic, protocol.SourceOperator)
}

// setFilterSource stores who has set the filter of a group on a topic. The caller has reserved room for the record.
func (dc *Declarations) setFilterSource(group, topic uint32, source protocol.Source) {
	rec := codec.Sources{Group: group, Topic: topic, Entries: []codec.SourceEntry{{Kind: uint8(source)}}}
	// In older formats, every entry is an operator's.
	if source != protocol.SourceOperator && dc.log.Format() < codec.WorkersFormat {
		source, rec.Entries = protocol.SourceStored, nil
	}
	if dc.state.Sources.OfFilter(group, topic) != source {
		dc.log.Append(&rec)
	}
}

// HandBackFilter lets workers decide the filter of a subscription again. The caller has reserved room for the record.
func (dc *Declarations) HandBackFilter(o *request.Request, sub *lease.Sub, topic string) {
	dc.setFilterSource(sub.Group, sub.Topic, protocol.SourceWorkers)
	dc.decideTopic(o, sub.Group, topic)
}
