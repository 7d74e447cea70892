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
		if *a = qs.Members(); o.Features&protocol.FeatureMemberDetails == 0 {
			a.Details = nil
		}
		if len(a.Details) == 0 { // members with details are sorted already
			byName := func(a, b protocol.Member) int { return cmp.Compare(a.Name, b.Name) }
			a.Members = slices.SortedFunc(slices.Values(a.Members), byName)
		}
	}
	o.Args = a
	return request.HandleEmpty(nil).Read(o, b)
}

func (qs *Queries) listMembers(o *request.Request) { o.Reply(o.Args.(*protocol.ListMembersAnswer)) }
