package assign

import (
	"cmp"
	"slices"
)

// Given is a queue that a session is to have.
type Given struct {
	Queue   uint16
	Session uint64
}

// member is a session while queues are shared out.
type member struct {
	session              uint64
	have, elsewhere, due int // queues of the topic, and of others
}

func (a member) compare(b member) int {
	return cmp.Or(cmp.Compare(b.have, a.have), cmp.Compare(a.elsewhere, b.elsewhere), cmp.Compare(a.session, b.session))
}

// Balance says how queues are to be shared out: give has those that belong to nobody, and who gets them; move has those
// that their owners are to give up, since somebody else has two fewer. It is stable: what it says does not change while
// it is being done, and then it says nothing more.
//
// In the end nobody has two queues more than another, and as few move as can be. Where somebody has to have one more it
// is the session that has most, and among equals the one with the fewest queues of other topics.
//
// There may be far more members than queues. Those that cannot get one cost nothing.
func (t *Table) Balance(n Name, queues int) (give []Given, move []uint16) {
	s := t.Find(n)
	if s == nil {
		return nil, nil
	}
	have, free := map[uint64]int{}, queues
	for q := range min(queues, len(s.Owners)) {
		if session := s.Owners[q].Session; session != 0 {
			have[session]++
			free--
		}
	}
	each, more := queues/s.Members.Len(), queues%s.Members.Len()
	if free == 0 && isEven(have, each, more) {
		return nil, nil
	}
	list := t.contenders(s, have, queues)
	at := make(map[uint64]int, len(list))
	for i := range list {
		if list[i].due = each; i < more {
			list[i].due++
		}
		at[list[i].session] = i
	}
	next := 0 // the first that may have room
	for q := range queues {
		if s.Owner(uint16(q)).Session != 0 {
			continue
		}
		for list[next].have >= list[next].due { // as many are missing as are free, or more
			next++
		}
		list[next].have++
		give = append(give, Given{uint16(q), list[next].session})
	}
	for q := min(queues, len(s.Owners)) - 1; q >= 0; q-- {
		if i, ok := at[s.Owners[q].Session]; ok && list[i].have > list[i].due {
			list[i].have--
			move = append(move, uint16(q))
		}
	}
	slices.Sort(move)
	return give, move
}

// isEven tells whether nobody has more than is due: each queues, and so many members one more.
func isEven(have map[uint64]int, each, more int) bool {
	for _, n := range have {
		if n > each {
			more--
		}
		if n > each+1 || more < 0 {
			return false
		}
	}
	return true
}

// contenders are the members that may be due a queue, in the order in which they get one more than others: all of them
// or, when there are more than queues, the owners and the first of the others.
func (t *Table) contenders(s *Share, have map[uint64]int, queues int) (list []member) {
	one := func(session uint64) member {
		return member{session: session, have: have[session], elsewhere: t.Owned(session) - have[session]}
	}
	if s.Members.Len() <= queues {
		for session := range s.Members.All() {
			list = append(list, one(session))
		}
		slices.SortFunc(list, member.compare)
		return list
	}
	for session := range have {
		list = append(list, one(session))
	}
	var busy []member // with queues of other topics
	for session := range s.Members.All() {
		if len(list) == queues {
			break
		}
		if x := one(session); x.have == 0 && x.elsewhere == 0 {
			list = append(list, x)
		} else if x.have == 0 {
			busy = append(busy, x)
		}
	}
	slices.SortFunc(busy, member.compare)
	list = append(list, busy[:min(len(busy), queues-len(list))]...)
	slices.SortFunc(list, member.compare)
	return list
}
