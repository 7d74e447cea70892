// Package flow decides when a consumer pops, when it sends its acks, and which prefetched messages it releases.
//
// A Controller is told of events, such as the return of a handler or the answer to a pop, and is then asked for
// decisions. It has no connection, goroutine or clock, and it never sees a message. The client carries the decisions
// out. The scenarios in testdata show each rule.
package flow

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// MaxJobs is the most messages that a consumer holds, including those whose outcome has yet to be sent or reported. It
// equals the number of receipts that a registration can reclaim.
const MaxJobs = protocol.MaxReclaimReceipts

// Config has the options of a consumer.
type Config struct {
	Workers       int  // the most handler calls at a time; at least 1
	Batch         int  // the most messages per handler call; at least 1
	Prefetch      int  // ConsumerOptions.Prefetch
	WaitsForBatch bool // free workers leave a partial batch in the buffer until it is due
}

// Group is what the broker has said about the consumer's group. It is zero between two sessions.
type Group struct {
	MaxInFlight      int  // the limit on leases per queue
	MaxSessionLosses int  // 0 until the broker has answered
	HasKeyRules      bool // the group orders or limits messages by key, or MayHaveRates is set
	MayHaveRates     bool // the group is fair, or it or a key has a rate
}

// Facts are the inputs of a decision that the Controller does not track itself.
type Facts struct {
	Group
	Buffered int  // messages that wait for a handler
	Held     int  // all messages that count against MaxJobs
	IsPaused bool // the consumer wants no messages
}

// Controller holds what a consumer has learned about its handlers and its requests. It is not safe for concurrent use.
type Controller struct {
	config Config

	handlers handlers // calls.go
	trips    trips    // window.go
	lastPop  lastPop  // pop.go
	commits  commits  // prefetch.go

	fixedPrefetch     int  // a positive Config.Prefetch, lowered while leases are too short for it
	isPrefetchRevoked bool // the broker has released a prefetched message, and no handler has returned since
	hasSaves          bool // a handler has saved a checkpoint or changed steps
	numOpenReleases   int  // unstarted messages whose release is not confirmed yet
	releaseSeq        int  // incremented by each call of Released
}

// New returns the Controller of a consumer that has not popped yet.
func New(config Config) *Controller {
	return &Controller{config: config, fixedPrefetch: max(config.Prefetch, 0)}
}

// keepsOrder reports whether the consumer has a single worker, and must therefore handle each queue in order.
func (c *Controller) keepsOrder() bool { return c.config.Workers == 1 }

// The latest value has the weight 1/averageShare in a moving average.
const averageShare = 16

func addToAverage[T time.Duration | float64](average *T, latest T) {
	*average += (latest - *average) / averageShare
}
