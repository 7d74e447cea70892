package protocol

// ShowOutboxAnswer tells a client whether a job that is missing may still come from an outbox. The request is empty.
//
//wire:layout "SHOW_OUTBOX answer" snake_case MayHaveRelay
type ShowOutboxAnswer struct {
	MayHaveRelay bool // a relay is connected, may be about to connect again, or is assumed
}
