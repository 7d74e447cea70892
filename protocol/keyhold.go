package protocol

// HoldKeyRequest keeps the order key of a cancelled job busy beyond the end of its lease, because its handler still
// runs.
//
//wire:layout "HOLD_KEY request" Session Token Queue Offset ForMs Topic:name
type HoldKeyRequest struct {
	Session uint64
	Token   uint64
	Queue   uint16
	Offset  uint64
	ForMs   uint32 // counted from now
	Topic   string
}

// HoldKeyAnswer says for how long the key now stays busy, unless the holder answers or its session ends.
//
//wire:layout "HOLD_KEY answer" HeldMs
type HoldKeyAnswer struct {
	HeldMs uint32 // 0 if the lease counts against no key
}
