package protocol

// PrepareStopRequest suspends all deliveries for a time, or resumes them. The answer has no body.
//
//wire:layout "PREPARE_STOP request" ForMs
type PrepareStopRequest struct {
	ForMs uint32 // counted from when the broker executes the request; 0 resumes deliveries
}
