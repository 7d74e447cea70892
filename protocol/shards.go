package protocol

import (
	"bytes"
	"crypto/sha256"
	"strings"
)

// MaxShards is the longest list of shards that a broker stores.
const MaxShards = 255

// RoutingKey returns the key that selects the shard of a message. It is empty if the message may go to any shard.
func RoutingKey[T string | []byte](orderKey, key, uniqueKey T) T {
	switch {
	case len(orderKey) > 0:
		return orderKey
	case len(key) > 0:
		return key
	}
	return uniqueKey
}

// ScheduleKey returns the key that selects the shard on which a schedule ticks. That is its name, unless a worker has
// appended a topic to the name of a task because that name was taken: another shard may have seen the workers start in
// another order. task is empty for a schedule that belongs to no task.
func ScheduleKey(name, task string) string {
	if task != "" && strings.HasPrefix(name, task+".") {
		return task
	}
	return name
}

// ShardOfKey returns the index of the name for which the SHA-256 of NAME/KEY is highest. Brokers and senders of all
// languages and versions must agree on that, so the rule cannot change.
func ShardOfKey[T string | []byte](names []string, key T) (index int) {
	var highest [sha256.Size]byte
	text := make([]byte, 0, MaxNameBytes+1+MaxFieldBytes)
	for i, name := range names {
		text = append(append(append(text[:0], name...), '/'), key...)
		if sum := sha256.Sum256(text); bytes.Compare(sum[:], highest[:]) > 0 {
			index, highest = i, sum
		}
	}
	return index
}

// ShowShardsAnswer says which shard a broker is. The request is empty.
//
//wire:layout "SHOW_SHARDS answer" AwaitsList Name Names:name,max=MaxShards
type ShowShardsAnswer struct {
	// AwaitsList says that the shard is new, and stores no message until it has a list.
	AwaitsList bool
	Name       string   // empty if the broker is no shard
	Names      []string // of all shards, sorted; empty if the broker has no list
}

// SetShardsRequest stores the name of a shard and the list of all shards.
//
//wire:layout "SET_SHARDS request" DryRun Force Name:name Names:name,max=MaxShards
type SetShardsRequest struct {
	DryRun bool
	Force  bool // even if keys with open jobs or live unique keys can move to another shard
	Name   string
	Names  []string // sorted; a shard that is not among them has no keys
}

// Validate checks the names and their order. The error is a *RequestError.
func (m *SetShardsRequest) Validate() error {
	if len(m.Names) == 0 || len(m.Names) > MaxShards {
		return invalid(MaxShards, "a list needs 1 to %d shards", MaxShards)
	}
	for i, name := range m.Names {
		if err := CheckName("shard", name); err != nil {
			return err
		}
		if i > 0 && name <= m.Names[i-1] {
			return invalid(0, "the names of the shards must be sorted and distinct")
		}
	}
	return CheckName("shard", m.Name)
}
