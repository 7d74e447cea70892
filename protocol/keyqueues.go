package protocol

// KeyQueuesAnswer is the answer to SHOW_KEY_QUEUES, whose request is a NameRequest with the name of a topic.
//
//wire:layout "SHOW_KEY_QUEUES answer" Queues
type KeyQueuesAnswer struct {
	Queues uint16 // the number of queues over which the keys of one priority are spread
}
