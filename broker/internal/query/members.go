package query

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/protocol"
)

// readMembers collects the answer to LIST_MEMBERS. It runs without the journal lock, which the Raft loop may wait for.
func (qs *Queries) readMembers(o *request.Request, b []byte) error {
	a := new(protocol.ListMembersAnswer)
	if qs.Members != nil {
		byName := func(a, b protocol.Member) int { return cmp.Compare(a.Name, b.Name) }
		*a = qs.Members()
		a.Members = slices.SortedFunc(slices.Values(a.Members), byName)
	}
	o.Args = a
	return request.HandleEmpty(nil).Read(o, b)
}

func (qs *Queries) listMembers(o *request.Request) { o.Reply(o.Args.(*protocol.ListMembersAnswer)) }
