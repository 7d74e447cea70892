package protocol

// HiddenGroups is the number of groups that read a topic and that the user has no right to see.
//
//wire:layout Groups Topic:name
type HiddenGroups struct {
	Groups uint32
	Topic  string
}

// ListHiddenAnswer lists the topics that have hidden groups, sorted by name. The request is empty.
//
//wire:layout "LIST_HIDDEN answer" Topics
type ListHiddenAnswer struct {
	Topics []HiddenGroups
}
