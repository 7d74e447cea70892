package steps

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// This file keeps the live output of a function with its saved value, so that a replay can emit it again.

// LiveOutputs is what steps need to know of the output that readers follow, and what they tell it.
type LiveOutputs interface {
	// HasOutput reports whether some attempt at a job is known to have emitted output.
	HasOutput(sub uint32, id codec.MessageID) bool
	// NoteSavedOutput notes that the output of the job's steps has grown under the lease of r.
	NoteSavedOutput(r *lease.Receipt)
	// NoteMissingOutput makes the output of the lease of r incomplete.
	NoteMissingOutput(r *lease.Receipt)
}

var errOutputNeedsVersion = invalid("the output of steps needs version 3 of the protocol")

// appendWithOutput appends the record that adds the step x. Output that does not fit is left out, and never fails the step.
func (c *change) appendWithOutput(x *entry, rec *codec.Step) {
	if c.Journal.Format() >= codec.StepOutputFormat {
		rec.OutputState, rec.Output = uint8(x.output.State), x.output.Data
	}
	if len(rec.Output) > 0 && !c.hasRoomForOutput(rec) {
		rec.OutputState, rec.Output = uint8(protocol.StepOutputPartial), nil
	}
	c.Tx.Append(rec)
	if len(rec.Output) > 0 {
		c.leader.Outputs.NoteSavedOutput(c.held)
	}
}

func (c *change) hasRoomForOutput(rec *codec.Step) bool {
	bytes := len(rec.Value) + len(rec.Output)
	return c.table.OutputBytes(c.job)+len(rec.Output) <= protocol.MaxOutputBytes && bytes <= c.Limits.MaxBodyBytes &&
		c.Tx.Admit(journal.Need{Bytes: 2*recordBytes + bytes, Disk: journal.ForResults, What: "the output of steps"}) == nil
}

// prepareOutputs decides what the page says about output.
func (p *page) prepareOutputs(r *protocol.ListStepsRequest, job codec.JobPlace) {
	var held lease.Receipt
	switch {
	case !p.forHolder:
	case p.withTries:
		p.withOutput, p.hasEmitted = true, p.leader.Outputs.HasOutput(job.Sub, p.table.IDOf(job))
	case p.table.OutputBytes(job) > 0 && p.Key.Parse(r.Receipt, &held): // a worker of 0.12 will not emit it again
		p.leader.Outputs.NoteMissingOutput(&held)
	}
}

// addOutput adds the output of the next row, whose record is rec.
func (p *page) addOutput(row *protocol.StepRow, rec *codec.Step) {
	if !p.withOutput {
		return
	}
	output := protocol.StepOutput{State: protocol.StepOutputState(rec.OutputState), Data: rec.Output}
	isValue := row.Kind == protocol.StepRun && row.State == protocol.StepDone
	if isValue && output.State == protocol.StepOutputUnknown && p.hasEmitted {
		output.State = protocol.StepOutputPartial
	}
	p.answer.Outputs = append(p.answer.Outputs, output)
}
