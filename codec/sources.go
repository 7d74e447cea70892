package codec

// TypeSources replaces what is known about the origin of a group's rules, or of its filter on a topic.
const TypeSources Type = 135

// RowSources is a Sources with entries. It follows the rows of the topics and groups.
const RowSources RowKind = 135

// Sources says who has set the rules of a group. With a topic, it has one entry with the source of the group's filter
// on that topic, or none if that is unknown.
//
//wire:record
type Sources struct {
	Group   uint32
	Topic   uint32
	Entries []SourceEntry
}

// SourceEntry is one fact about a rule.
type SourceEntry struct {
	Number uint8 // of the rule; 0 for a filter
	Kind   uint8 // a protocol.Source, or one of the kinds below
	Value  uint64
}

// The kinds of entries that remember a value of a limit or an order.
const (
	SourceStatedValue     = 128 // workers state it, or were the last to do so
	SourceOverriddenValue = 129 // workers stated it when an operator set the rule
)

// The kinds of entries from WorkersFormat on.
const (
	SourceStatingTopic = 130 // the TagHash of a topic whose workers state the rule, or were the last to do so
	SourceBase         = 192 // plus a protocol.Source: the value that the rule has unless workers state or need another
)

// SourceEntryBytes is the size of an encoded SourceEntry.
const SourceEntryBytes = 10

// Type returns TypeSources.
func (*Sources) Type() Type { return TypeSources }
