package broker

import (
	"github.com/leasemq/leasemq/protocol"
)

// Like a client library, a connection of the rig hides runs from its test. The test sees a row for each message, and a
// result for each entry of an ACK.

func (r *rig) dialWithRuns() *conn {
	c := r.dial()
	c.hello(protocol.FeatureRuns)
	return c
}

func (c *conn) abbreviate(id uint64, ack *protocol.AckRequest) *protocol.AckRequest {
	short := &protocol.AckRequest{Session: ack.Session, Entries: protocol.AbbreviateAcks(nil, ack.Entries)}
	if len(short.Append(nil)) < len(ack.Append(nil)) {
		if c.abbreviated == nil {
			c.abbreviated = map[uint64]int{}
		}
		c.abbreviated[id] = len(ack.Entries)
	}
	return short
}

// withoutRuns returns the body that an answer would have without runs.
func (c *conn) withoutRuns(a answer) []byte {
	var ack protocol.AckAnswer
	var pop protocol.PopAnswer
	switch {
	case a.Status != protocol.OK:
	case c.abbreviated[a.RequestID] > 0 && ack.Decode(a.body) == nil:
		for len(ack.Results) < c.abbreviated[a.RequestID] {
			ack.Results = append(ack.Results, ack.Results[len(ack.Results)-1])
			c.r.omittedResults++
		}
		return ack.Append(nil)
	case a.Opcode == protocol.OpPop && pop.Decode(a.body) == nil && len(pop.Members) > 0:
		c.r.runMembers += len(pop.Members)
		var rows []protocol.LeaseRow
		for i, row := range pop.Rows {
			rows = append(rows, row)
			for ; len(pop.Members) > 0 && int(pop.Members[0].Row) == i; pop.Members = pop.Members[1:] {
				m := pop.Members[0]
				row.RecordOffset, row.RecordLength, row.Checkpoint = m.RecordOffset, m.RecordLength, nil
				row.Receipt = protocol.AppendReceipt(nil, row.Receipt, m.Tail)
				rows = append(rows, row)
			}
		}
		pop.Rows = rows
		return pop.Append(nil)
	}
	return a.body
}
