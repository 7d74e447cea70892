package protocol

// GroupFailures counts the failed attempts of a group: those that a handler failed or rejected, whose lease expired,
// whose session was lost, or that were taken from a stalled consumer.
//
//wire:layout Total LastMinute Name:name
type GroupFailures struct {
	Total      uint64 // since the broker started
	LastMinute uint64
	Name       string
}

// ListFailuresAnswer has the groups with failed attempts, sorted by name. The request is empty.
//
//wire:layout "LIST_FAILURES answer" Groups
type ListFailuresAnswer struct {
	Groups []GroupFailures
}
