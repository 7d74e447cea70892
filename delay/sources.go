package delay

import (
	"cmp"
	"math"
)

// source reads entries in order, either from a slice or from the file of a run.
type source struct {
	run     *run
	at      uint64  // index in run of the next entry to read
	entries []Entry // entries that were read but not yet returned
	window  []Entry // reusable buffer of which entries is the unread part
	raw     []byte
	pinned  *run // the run whose reader count includes this source, if any

	topic *topicReader // if not nil, restricts the source to one topic
}

// skipFunc handles the unreadable block that holds entry at of r, and returns the index at which to continue. See
// Index.skipBadBlock.
type skipFunc func(r *run, at uint64, why error) (next uint64)

// peek returns the next entry without consuming it, or nil at the end.
func (s *source) peek(skip skipFunc) *Entry {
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

// seek skips the entries of the run's file that are less than from, or at least most of them.
func (s *source) seek(from Entry) {
	at, block := s.run.search(from)
	if s.at <= at {
		s.at, s.entries = at+uint64(len(block)), block[searchEntries(block, from):]
	}
}

// takeEarliest consumes and returns the earliest next entry of all sources, or nil if they are exhausted.
func takeEarliest(sources []source, skip skipFunc) *Entry {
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

// Each calls do for each entry that is due in [fromMs, toMs), in order and without duplicates, until do returns false.
// It includes taken entries, and holds no lock while do runs.
//
// Each visits at least the entries that were added before the call and are not done when it returns. If it had to skip
// an unreadable block whose entries have not been added again, it returns the reason.
func (x *Index) Each(kind Kind, fromMs, toMs int64, do func(Entry) bool) (missing error) {
	return x.between(kind, nil, Entry{Due: fromMs}, Entry{Due: toMs}, do)
}

// EachOfTopic is like Each, but visits only one topic and has no upper bound. Of the entries that are due exactly at
// fromMs, it visits those whose number is greater than after. It reads little more than the entries that it visits,
// however many other topics have.
func (x *Index) EachOfTopic(kind Kind, topic uint32, fromMs int64, after uint64, do func(Entry) bool) (missing error) {
	return x.between(kind, &topic, Entry{Due: fromMs, Number: after + 1}, Entry{Due: math.MaxInt64}, do)
}

// Find returns the entry with the given due time and number, if Each would visit it. It usually reads one block,
// however many entries there are. If the entry is not found, missing is as for Each.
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

// Scan is like Each for all entries of a kind, but faster, because it visits them in no particular order and may visit
// an entry twice.
func (x *Index) Scan(kind Kind, do func(Entry) bool) (missing error) {
	return x.scan(x.sources(kind, nil, Entry{Due: math.MinInt64}, Entry{Due: math.MaxInt64}), do)
}

// ScanAll is like Scan for all kinds. If a message changes its kind meanwhile, ScanAll visits at least one of its
// entries.
func (x *Index) ScanAll(do func(Entry) bool) (missing error) {
	var sources []source
	x.mu.Lock()
	for kind := range Kind(Kinds) {
		sources = append(sources, x.sourcesLocked(kind, nil, Entry{Due: math.MinInt64}, Entry{Due: math.MaxInt64})...)
	}
	x.mu.Unlock()
	return x.scan(sources, do)
}

// scan calls do for the entries of sources, which it then releases.
func (x *Index) scan(sources []source, do func(Entry) bool) (missing error) {
	defer x.releaseSources(sources)
	skip := x.skipAndRecord(&missing)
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

// skipAndRecord returns a skipFunc that skips unreadable blocks and stores the first error in *missing.
func (x *Index) skipAndRecord(missing *error) skipFunc {
	return func(r *run, at uint64, why error) uint64 {
		x.mu.Lock()
		defer x.mu.Unlock()
		next, err := x.skipBadBlock(r, at, why)
		*missing = cmp.Or(*missing, err)
		return next
	}
}

// between calls do, in order and without duplicates, for the entries in [from, to) as ordered by byDue. If topic is not
// nil, it visits only that topic.
func (x *Index) between(kind Kind, topic *uint32, from, to Entry, do func(Entry) bool) (missing error) {
	sources := x.sources(kind, topic, from, to)
	defer x.releaseSources(sources)
	sortByDue(sources[0].entries)
	for i := range sources {
		s := &sources[i]
		if topic != nil {
			s.topic = &topicReader{topic: *topic}
		}
		if s.run != nil {
			s.seek(from)
		}
	}
	skip := x.skipAndRecord(&missing)
	last := uint64(0)
	for {
		e := takeEarliest(sources, skip)
		if e == nil || byDue(*e, to) >= 0 {
			return missing
		}
		if byDue(*e, from) < 0 || e.Number == last { // an entry may be in two files
			continue
		}
		last = e.Number
		if !do(*e) {
			return missing
		}
	}
}

// sources returns the sources for the entries between from and to. The first is an unsorted copy of the matching
// entries in memory, which the caller can sort without the lock. The others are the runs that overlap the range. The
// caller must call releaseSources.
func (x *Index) sources(kind Kind, topic *uint32, from, to Entry) []source {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.sourcesLocked(kind, topic, from, to)
}

// sourcesLocked is sources for a caller that holds mu.
func (x *Index) sourcesLocked(kind Kind, topic *uint32, from, to Entry) []source {
	x.absorb(kind)
	l := &x.kinds[kind]
	var memory []Entry
	within := func(e *Entry) bool {
		return byDue(*e, from) >= 0 && byDue(*e, to) < 0 && (topic == nil || e.Topic == *topic)
	}
	for _, part := range l.memory.candidates(from, to) {
		for i := range part {
			if within(&part[i]) {
				memory = append(memory, part[i])
			}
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
		case !r.overlaps(from, to):
		case r.mem != nil:
			r.readers++
			sources = append(sources, source{entries: r.mem[max(uint64(searchEntries(r.mem, from)), r.done):], pinned: r})
		default:
			r.readers++
			sources = append(sources, source{run: r, at: r.done, pinned: r})
		}
	}
	return sources
}

// releaseSources ends the reading of sources, and closes the files of runs that were removed in the meantime.
func (x *Index) releaseSources(sources []source) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for i := range sources {
		if r := sources[i].pinned; r != nil {
			if r.readers--; r.removed {
				x.closeRun(r)
			}
		}
	}
}
