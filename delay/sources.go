package delay

import (
	"cmp"
	"math"
)

// source is entries in order: of a slice, or of a run.
type source struct {
	run     *run
	at      uint64  // in run: of the next read
	entries []Entry // read, and not yet given
	window  []Entry // what entries are the rest of
	raw     []byte
	lent    *run // of Each: whose users it is one of

	topic *topicReader // only entries of its topic; nil: all
}

// skipping leaves out a block that cannot be read: see Index.skip.
type skipping func(r *run, at uint64, why error) (next uint64)

// peek is the next entry; nil at the end.
func (s *source) peek(skip skipping) *Entry {
	for {
		for len(s.entries) > 0 {
			if s.topic == nil || s.entries[0].Topic == s.topic.topic {
				return &s.entries[0]
			}
			s.entries = s.entries[1:]
		}
		blocks := windowBlocks
		if s.run != nil && s.topic != nil && s.at < s.run.entries {
			block, n, ok := s.topic.seek(s.run, s.at/blockEntries, windowBlocks)
			if !ok {
				s.at = s.run.entries
			}
			s.at, blocks = max(s.at, block*blockEntries), n
		}
		if s.run == nil || s.at >= s.run.entries {
			return nil
		}
		var err error
		if s.entries, err = s.run.read(s.window[:0], s.at, blocks, &s.raw); err != nil {
			s.at = skip(s.run, s.at, err)
			continue
		}
		s.window = s.entries
		s.at += uint64(len(s.entries))
	}
}

// least takes the first entry of all sources; nil when there are no more.
func least(sources []source, skip skipping) *Entry {
	var best *source
	for i := range sources {
		if e := sources[i].peek(skip); e != nil && (best == nil || byDue(*e, best.entries[0]) < 0) {
			best = &sources[i]
		}
	}
	if best == nil {
		return nil
	}
	e := &best.entries[0]
	best.entries = best.entries[1:]
	return e
}

// Each gives the entries that are due from fromMs until before toMs, in order, each once, those that are taken included, until do returns false. No lock is
// held while do runs. It sees at least what was added before the call and not done before its end; an error says what it lacks of that.
func (x *Index) Each(kind Kind, fromMs, toMs int64, do func(Entry) bool) (missing error) {
	return x.between(kind, nil, Entry{Due: fromMs}, Entry{Due: toMs}, do)
}

// EachOfTopic is Each for the entries of one topic, without an end. Of those that are due at fromMs it has the ones
// with numbers above behind. However many others there are, it reads little more than those that it gives.
func (x *Index) EachOfTopic(kind Kind, topic uint32, fromMs int64, behind uint64, do func(Entry) bool) (missing error) {
	return x.between(kind, &topic, Entry{Due: fromMs, Number: behind + 1}, Entry{Due: math.MaxInt64}, do)
}

// Find gives the entry with a number that is due at dueMs, if there is one, as Each would. However many are due at that moment, it reads a few blocks.
func (x *Index) Find(kind Kind, dueMs int64, number uint64) (e Entry, ok bool, missing error) {
	missing = x.between(kind, nil, Entry{Due: dueMs, Number: number}, Entry{Due: dueMs, Number: number + 1}, func(found Entry) bool {
		e, ok = found, true
		return false
	})
	if ok {
		return e, true, nil
	}
	return e, false, missing
}

// Scan gives all entries, in no order and some of them twice: that is quicker than Each, which it is like otherwise.
func (x *Index) Scan(kind Kind, do func(Entry) bool) (missing error) {
	sources := x.sources(kind, nil, Entry{Due: math.MinInt64}, Entry{Due: math.MaxInt64})
	defer x.letGo(sources)
	skip := x.skipping(&missing)
	for i := range sources {
		s := &sources[i]
		for e := s.peek(skip); e != nil; e = s.peek(skip) {
			s.entries = s.entries[1:]
			if !do(*e) {
				return missing
			}
		}
	}
	return missing
}

// skipping leaves out what cannot be read, and notes the first error in missing.
func (x *Index) skipping(missing *error) skipping {
	return func(r *run, at uint64, why error) uint64 {
		x.mu.Lock()
		defer x.mu.Unlock()
		next, err := x.skip(r, at, why)
		*missing = cmp.Or(*missing, err)
		return next
	}
}

// between gives the entries that do not come before from, and come before to; with a topic only its entries.
func (x *Index) between(kind Kind, topic *uint32, from, to Entry, do func(Entry) bool) (missing error) {
	sources := x.sources(kind, topic, from, to)
	defer x.letGo(sources)
	sortByDue(sources[0].entries)
	for i := range sources {
		s := &sources[i]
		if topic != nil {
			s.topic = &topicReader{topic: *topic}
		}
		if s.run != nil {
			s.at = max(s.at, s.run.search(from))
		}
	}
	skip := x.skipping(&missing)
	last := uint64(0)
	for {
		e := least(sources, skip)
		if e == nil || byDue(*e, to) >= 0 {
			return missing
		}
		if byDue(*e, from) < 0 || e.Number == last { // it may stand in two files
			continue
		}
		last = e.Number
		if !do(*e) {
			return missing
		}
	}
}

// sources is what between goes through: what is in memory, which is to be sorted without the lock, and the runs.
func (x *Index) sources(kind Kind, topic *uint32, from, to Entry) []source {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.absorb(kind)
	l := &x.lanes[kind]
	var memory []Entry
	within := func(e *Entry) bool {
		return byDue(*e, from) >= 0 && byDue(*e, to) < 0 && (topic == nil || e.Topic == *topic)
	}
	for i := range l.heap {
		if within(&l.heap[i]) {
			memory = append(memory, l.heap[i])
		}
	}
	for i := range l.taken {
		if t := &l.taken[i]; t.run == nil && within(&t.Entry) {
			memory = append(memory, t.Entry)
		}
	}
	sources := []source{{entries: memory}}
	for _, r := range l.runs {
		switch {
		case r.last < from.Due || r.first > to.Due:
		case r.mem != nil:
			r.users++
			sources = append(sources, source{entries: r.mem[max(r.search(from), r.over):], lent: r})
		default:
			r.users++
			sources = append(sources, source{run: r, at: r.over, lent: r})
		}
	}
	return sources
}

// letGo ends the reading of runs.
func (x *Index) letGo(sources []source) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for i := range sources {
		if r := sources[i].lent; r != nil {
			if r.users--; r.gone {
				x.drop(r)
			}
		}
	}
}
