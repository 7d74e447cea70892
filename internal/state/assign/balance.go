package assign

import (
	"cmp"
	"slices"
)

// Given proposes a session as the new owner of a queue.
type Given struct {
	Queue   uint16
	Session uint64
}

// member holds a session's queue counts during one call to Balance.
type member struct {
	session                      uint64
	owned, ownedElsewhere, quota int // queues owned in this topic and in others, and the target for this topic
}

func (a member) compare(b member) int {
	return cmp.Or(cmp.Compare(b.owned, a.owned), cmp.Compare(a.ownedElsewhere, b.ownedElsewhere),
		cmp.Compare(a.session, b.session))
}

// Balance proposes how to spread the queues of a share evenly over its members. queues is the topic's number of queues.
// give assigns the queues that have no owner. move lists the queues that their owners should give up, because another
// member would have at least two fewer.
//
// The proposal is stable: it does not change while it is being carried out, and is empty afterwards. In the end, the
// members' queue counts differ by at most one, and as few queues as possible have moved. If the queues do not divide
// evenly, the extra ones go to the members that already own the most, and among those to the members with the fewest
// queues in other topics.
//
// There may be far more members than queues. Balance stops looking at members once it has found enough that own no
// queue at all.
func (t *Table) Balance(n Name, queues int) (give []Given, move []uint16) {
	s := t.Find(n)
	if s == nil {
		return nil, nil
	}
	owned, free := map[uint64]int{}, queues
	for q := range min(queues, len(s.Owners)) {
		if session := s.Owners[q].Session; session != 0 {
			owned[session]++
			free--
		}
	}
	base, extra := queues/s.Members.Len(), queues%s.Members.Len()
	if free == 0 && isBalanced(owned, base, extra) {
		return nil, nil
	}
	list := t.candidates(s, owned, queues)
	at := make(map[uint64]int, len(list))
	for i := range list {
		if list[i].quota = base; i < extra {
			list[i].quota++
		}
		at[list[i].session] = i
	}
	next := 0 // index of the first member that may be below its quota
	for q := range queues {
		if s.Owner(uint16(q)).Session != 0 {
			continue
		}
		for list[next].owned >= list[next].quota { // the unfilled quotas add up to at least the free queues
			next++
		}
		list[next].owned++
		give = append(give, Given{uint16(q), list[next].session})
	}
	for q := min(queues, len(s.Owners)) - 1; q >= 0; q-- {
		if i, ok := at[s.Owners[q].Session]; ok && list[i].owned > list[i].quota {
			list[i].owned--
			move = append(move, uint16(q))
		}
	}
	slices.Sort(move)
	return give, move
}

// isBalanced reports whether no member exceeds its quota: every member may own base queues, and extra members may own
// one more.
func isBalanced(owned map[uint64]int, base, extra int) bool {
	for _, n := range owned {
		if n > base {
			extra--
		}
		if n > base+1 || extra < 0 {
			return false
		}
	}
	return true
}

// candidates returns the members that may get a queue, in the order in which they receive the extra queues. These are
// all members, unless there are more members than queues. In that case they are the current owners plus enough other
// members, preferring those with the fewest queues in other topics.
func (t *Table) candidates(s *Share, owned map[uint64]int, queues int) (list []member) {
	memberOf := func(session uint64) member {
		return member{session: session, owned: owned[session], ownedElsewhere: t.Owned(session) - owned[session]}
	}
	if s.Members.Len() <= queues {
		for session := range s.Members.All() {
			list = append(list, memberOf(session))
		}
		slices.SortFunc(list, member.compare)
		return list
	}
	for session := range owned {
		list = append(list, memberOf(session))
	}
	var busy []member // members that own queues only in other topics
	for session := range s.Members.All() {
		if len(list) == queues {
			break
		}
		if x := memberOf(session); x.owned == 0 && x.ownedElsewhere == 0 {
			list = append(list, x)
		} else if x.owned == 0 {
			busy = append(busy, x)
		}
	}
	slices.SortFunc(busy, member.compare)
	list = append(list, busy[:min(len(busy), queues-len(list))]...)
	slices.SortFunc(list, member.compare)
	return list
}
