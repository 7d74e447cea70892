package main

import (
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/leasemq/leasemq/client"
)

// These values of workload.keys begin the names of leasemq's ways.
const (
	orderKeys  = "order keys"
	uniqueKeys = "unique keys"
)

// numOrderKeys is the number of customers among which the messages with order keys rotate.
const numOrderKeys = 10_000

// keyedMessages numbers the messages of all producers.
var keyedMessages atomic.Int64

// setKeys gives messages the keys that way names, if it names any.
func setKeys(messages []client.Message, way string) {
	ordered := strings.HasPrefix(way, orderKeys)
	if !ordered && !strings.HasPrefix(way, uniqueKeys) {
		return
	}
	last := int(keyedMessages.Add(int64(len(messages))))
	for i := range messages {
		if ordered {
			messages[i].OrderKey = strconv.Itoa((last - i) % numOrderKeys)
		} else {
			messages[i].UniqueKey = strconv.Itoa(last - i)
		}
	}
}
