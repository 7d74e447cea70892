package codec

import (
	"bytes"
	"encoding/binary"
)

// TypeShards replaces the name of the shard and the list of all shards.
const TypeShards Type = 122

// RowShards is the newest Shards. It precedes the rows of schedules.
const RowShards RowKind = 122

// Shards says which shard a log belongs to.
//
//wire:record
type Shards struct {
	// SinceMs is the wall-clock time, in ms since 1970, from which the shard sends the ticks of the schedules that it gains.
	SinceMs int64
	Name    []byte
	Members []ShardMember // sorted; empty while a new shard waits for its list
}

// ShardMember is an entry in the list of shards.
type ShardMember struct {
	Name []byte
}

// Type returns TypeShards.
func (*Shards) Type() Type { return TypeShards }

// These marks identify the keys that leasemq makes up. No sender routes by them, so every shard accepts them.
const (
	// PropertyGeneratedKey names a property that repeats the routing key or the unique key of its message. The value ties
	// it to that key, in case a handler passes the properties on.
	PropertyGeneratedKey = "leasemq-generated-key"
	// PropertyGatewayBorn names a property that the gateway adds to every message.
	PropertyGatewayBorn = "leasemq-rmq-born"
	// GatewayQueuePrefix begins the order key that stands for a queue of RocketMQ.
	GatewayQueuePrefix = "rocketmq-queue-"
	// RetryKeyPrefix begins the unique key of a dead letter that is retried in another topic. Its id and token follow.
	RetryKeyPrefix = "dead letter "
)

// isRetryKey checks the id too, because a user's own key can begin with the same words.
func isRetryKey(key []byte) bool {
	rest, ok := bytes.CutPrefix(key, []byte(RetryKeyPrefix))
	if !ok {
		return false
	}
	id, _, _ := bytes.Cut(rest, []byte(" "))
	_, err := ParseMessageID(string(id))
	return err == nil
}

// HasGeneratedUniqueKey reports whether leasemq has made up the unique key, so that it can repeat its own send.
func (v *View) HasGeneratedUniqueKey() bool {
	return isRetryKey(v.UniqueKey) || bytes.Equal(v.property(PropertyGeneratedKey), v.UniqueKey) && len(v.UniqueKey) > 0
}

// FitsAnyShard reports whether a message is a retry, or whether leasemq has made up its routing key.
func (v *View) FitsAnyShard(routingKey []byte) bool {
	if isRetryKey(v.UniqueKey) || bytes.HasPrefix(v.OrderKey, []byte(GatewayQueuePrefix)) {
		return true
	}
	if generated := v.property(PropertyGeneratedKey); generated != nil && bytes.Equal(generated, routingKey) {
		return true
	}
	return len(v.OrderKey)+len(v.Key) == 0 && v.HasGatewayUniqueKey()
}

// HasGatewayUniqueKey reports whether the gateway has made the unique key from the id that a RocketMQ client has sent.
func (v *View) HasGatewayUniqueKey() bool {
	return bytes.IndexByte(v.UniqueKey, '#') > 0 && v.property(PropertyGatewayBorn) != nil
}

// property returns the value of a property, or nil if the message does not have it.
func (v *View) property(name string) []byte {
	for rest := v.properties; len(rest) > 0; {
		nameEnd := 3 + int(rest[0])
		end := nameEnd + int(binary.LittleEndian.Uint16(rest[1:]))
		if string(rest[3:nameEnd]) == name {
			return rest[nameEnd:end]
		}
		rest = rest[end:]
	}
	return nil
}
