package state

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Shards is the name of this shard and the list of all shards. It is immutable.
type Shards struct {
	Name  string
	Names []string // sorted; empty while a new shard waits for its list
}

// Shards returns what the newest SHARDS record has stored, or nil. It needs no lock.
func (st *State) Shards() *Shards { return st.shards.Load() }

// Record returns the record that stores s. The schedules that the shard gains with it count from sinceMs.
func (s *Shards) Record(sinceMs int64) *codec.Shards {
	r := &codec.Shards{SinceMs: sinceMs, Name: []byte(s.Name)}
	for _, name := range s.Names {
		r.Members = append(r.Members, codec.ShardMember{Name: []byte(name)})
	}
	return r
}

// AwaitsList reports whether the broker is a new shard that has no list yet. s may be nil.
func (s *Shards) AwaitsList() bool { return s != nil && len(s.Names) == 0 }

// OwnerOf returns the shard that sends the ticks of a schedule. s must have a list.
func (s *Shards) OwnerOf(x *Schedule) string {
	task := ""
	if codec.Program(x.Message) != "" {
		task = string(codec.Tag(x.Message))
	}
	return s.Names[protocol.ShardOfKey(s.Names, protocol.ScheduleKey(string(x.Name), task))]
}

// Owns reports whether this broker sends the ticks of a schedule. s may be nil.
func (s *Shards) Owns(x *Schedule) bool {
	return s == nil || !s.AwaitsList() && s.OwnerOf(x) == s.Name
}

// MayLoseKeys reports whether a key of this broker can belong to another shard under the list next. s may be nil.
func (s *Shards) MayLoseKeys(next *Shards) bool {
	own := []string{next.Name}
	if s != nil {
		own = s.Names
	}
	isNew := func(name string) bool { return !slices.Contains(own, name) }
	return !isNew(next.Name) && (slices.ContainsFunc(next.Names, isNew) || !slices.Contains(next.Names, next.Name))
}

// LosesKey reports whether a routing key belongs to this broker now, and to another shard under the list next. A broker
// without a list has all keys. s may be nil.
func (s *Shards) LosesKey(next *Shards, key []byte) bool {
	return (s == nil || !s.AwaitsList() && s.ownsKey(key)) && !next.ownsKey(key)
}

func (s *Shards) ownsKey(key []byte) bool {
	return s.Names[protocol.ShardOfKey(s.Names, key)] == s.Name
}

// applyShards applies a SHARDS record.
func (st *State) applyShards(r *codec.Shards) {
	next := &Shards{Name: string(r.Name)}
	for _, m := range r.Members {
		next.Names = append(next.Names, string(m.Name))
	}
	before := st.shards.Swap(next)
	for _, x := range st.Schedules.Copy().After("") {
		if !before.Owns(x) && next.Owns(x) { // another shard has sent the earlier ticks
			row := x.ScheduleRow
			row.SinceMs = max(row.SinceMs, r.SinceMs)
			st.Schedules.put(row)
		}
	}
}

// row returns the snapshot row of s.
func (s *Shards) row() []byte { return s.Record(0).Append(nil) }

// rowBytes returns an upper bound on the size of that row. s may be nil.
func (s *Shards) rowBytes() int64 {
	if s == nil {
		return 0
	}
	return shardsRowBytes + int64(1+len(s.Names))*(1+protocol.MaxFieldBytes)
}

var shardsRowBytes = codec.RowBytes(&codec.Shards{})
