package protocol

var (
	_ Body = (*SetFilterRequest)(nil)
	_ Body = (*SetFilterAnswer)(nil)
	_ Body = (*FilterDiffers)(nil)
)

// SetFilterRequest has a group read a topic with another tag filter from now on.
type SetFilterRequest struct {
	Group  string
	Topic  string
	Tags   []string // none: every message
	DryRun bool     // only tell what would happen
}

// SetFilterAnswer tells what the change meets.
type SetFilterAnswer struct {
	Changed bool   // false: the group has this filter
	Skipped uint64 // messages that the group has passed without having been given them: they stay passed
	Waiting uint64 // messages that were given out and came back: those that do not fit are passed when they come up again

	// Only a dry run tells these. The broker keeps hashes of tags, so it cannot name them.
	Has    uint8  // how many tags the group's filter has
	Shared uint16 // bit i: tag i of the request is one of them
}

// FilterDiffers is pushed to connections with FeatureFilterDiffers, once for each session and topic, when a pop names
// more tags than the group's filter has, or none: it gets what fits the group's.
type FilterDiffers struct {
	Session uint64
	Topic   string
}

func (m *SetFilterRequest) Append(dst []byte) []byte {
	dst = appendCount(appendShort(appendShort(dst, m.Group), m.Topic), len(m.Tags))
	for _, tag := range m.Tags {
		dst = appendShort(dst, tag)
	}
	return appendBool(dst, m.DryRun)
}

func (m *SetFilterRequest) Decode(b []byte) error {
	r := reader{b: b, body: "SET_FILTER request"}
	r.text("group", MaxWireNameBytes, &m.Group)
	r.text("topic", MaxWireNameBytes, &m.Topic)
	m.Tags = resize(m.Tags, r.count("tags", 1, MaxFilterTags))
	for i := range m.Tags {
		r.entry("tags", i)
		r.text("tag", MaxFieldBytes, &m.Tags[i])
	}
	r.list = ""
	m.DryRun = r.bool("dry_run")
	return r.done()
}

// Validate checks names and tags.
func (m *SetFilterRequest) Validate() error {
	if err := CheckExistingName("group", m.Group); err != nil {
		return err
	}
	if err := CheckExistingName("topic", m.Topic); err != nil {
		return err
	}
	return checkFilterTags(m.Tags)
}

// checkFilterTags checks the tags of a filter.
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

func (m *SetFilterAnswer) Append(dst []byte) []byte {
	dst = appendU64(appendU64(appendBool(dst, m.Changed), m.Skipped), m.Waiting)
	return appendU16(append(dst, m.Has), m.Shared)
}

func (m *SetFilterAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "SET_FILTER answer"}
	m.Changed = r.bool("changed")
	m.Skipped = r.u64("skipped")
	m.Waiting = r.u64("waiting")
	m.Has = r.u8("has")
	m.Shared = r.u16("shared")
	return r.done()
}

func (m *FilterDiffers) Append(dst []byte) []byte {
	return appendShort(appendU64(dst, m.Session), m.Topic)
}

func (m *FilterDiffers) Decode(b []byte) error {
	r := reader{b: b, body: "FILTER_DIFFERS push"}
	m.Session = r.u64("session")
	r.text("topic", MaxWireNameBytes, &m.Topic)
	return r.done()
}
