package protocol

// ShowDemandAnswer reports the demand of a group, for autoscalers. The request is a NameRequest.
//
//wire:layout "SHOW_DEMAND answer" Handlers
type ShowDemandAnswer struct {
	Handlers uint64 // how many handlers the group could keep busy now
}
