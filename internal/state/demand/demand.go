// Package demand computes how many handlers a group could keep busy now, for autoscalers.
package demand

// OfUnboundGroup is the demand of a group that reads no topic. A group learns its topics from its workers, so without
// one it would never notice their messages, for example after a topic was deleted and created again.
const OfUnboundGroup = 1

// Group holds the counts that decide the demand of a group, summed over its queues.
type Group struct {
	Leased uint64
	// Allowed is the number of further jobs that could be leased together if no rate applied.
	Allowed uint64
	// Due is the number of those jobs that the rates would have let start by now, had handlers been free.
	Due uint64
}

// Handlers returns the leased jobs of g plus the jobs that lack a handler.
//
// A group that rates hold back gets a reserve of a quarter. Its jobs become due one by one, so the demand would
// otherwise exceed the busy handlers by less than the tenth that Kubernetes ignores. The reserve is at least one handler
// if no job is leased, so that a worker is present for the next start.
func (g Group) Handlers() uint64 {
	reserve := g.Leased / 4
	if g.Leased == 0 {
		reserve = 1
	}
	return g.Leased + min(g.Allowed, max(g.Due, reserve))
}
