package clienthook

// RunningStep is the key of a step's name in the context of its function.
type RunningStep struct{}

// Booking is a booking that a handler has made without a broker.
type Booking struct{ Units, Used int }
