package memsteps

import (
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// Outputs returns the saved output of each of the steps that List has returned.
func (s *Store) Outputs(steps []client.Step) []protocol.StepOutput {
	s.mu.Lock()
	defer s.mu.Unlock()
	outputs := make([]protocol.StepOutput, len(steps))
	for i := range steps {
		if r := s.byKey[rowKey{kind: protocol.StepKind(steps[i].Kind), name: steps[i].Name}]; r != nil {
			outputs[i] = r.output
		}
	}
	return outputs
}
