package bench

import (
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/bench/events"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// minEventBytes leaves room for the number with which each JSON event begins.
	minEventBytes = 32
	// Random bodies repeat only after randomPoolBytes or maxRandomBodies, so that no codec sees one twice.
	randomPoolBytes = 4 << 20
	maxRandomBodies = 1 << 16
)

// source supplies the messages of a run. All senders share it.
type source struct {
	messages   []client.Message // sent in turn, and never changed
	orderKeys  int              // if not 0, each message gets one of this many order keys
	uniqueKeys bool             // each message gets a unique key
	toShard    bool             // the keys are marked, so that the shard accepts all of them
	taken      atomic.Uint64
}

// shareMessages adds the flags that choose a workload's messages. Such a workload compresses as the client does by
// default.
func (f *Flags) shareMessages() {
	f.Settings.Compression = "default"
	f.Share("bodies", "keys", "compression")
}

// useSource prepares the messages that the run's settings ask for. The workload adds addedBytes to each body, which a
// generated body leaves room for. Size becomes the mean size of what is sent.
func (run *Run) useSource(addedBytes int) error {
	s := &source{messages: run.FileMessages, orderKeys: run.OrderKeys}
	size := run.Size - addedBytes
	switch {
	case len(s.messages) > 0:
	case run.Bodies == "json" && size < minEventBytes:
		return &SettingError{fmt.Errorf("--bodies json needs a --size of at least %d", minEventBytes+addedBytes)}
	case run.Bodies == "json":
		for _, event := range events.Pool(size) {
			s.messages = append(s.messages, client.Message{Body: event})
		}
	case size < 0:
		return &SettingError{fmt.Errorf("--size is below %d", addedBytes)}
	default:
		s.messages = run.randomMessages(size, maxRandomBodies)
	}
	total := 0
	for i := range s.messages {
		total += len(s.messages[i].Body)
	}
	run.source, run.Size = s, (total+len(s.messages)/2)/len(s.messages)+addedBytes
	if len(run.FileMessages) > 0 {
		run.set("size", run.Size)
		run.Note("the run repeats %s of the file", plural(len(s.messages), "message"))
	}
	return nil
}

// randomMessages returns up to most messages whose bodies differ, so that they do not compress better together than
// alone.
func (s *Settings) randomMessages(size, most int) []client.Message {
	messages := make([]client.Message, min(max(randomPoolBytes/max(size, 1), 1), most))
	all := s.body(len(messages)*size, 1)
	for i := range messages {
		messages[i].Body = all[i*size : (i+1)*size]
	}
	return messages
}

// doubtRepeats marks the result as unreliable if a request of perRequest messages has a message of the file twice. The
// client compresses such copies to almost nothing.
func (run *Run) doubtRepeats(perRequest int) {
	isSmall := func(m client.Message) bool { return len(m.Body) <= codec.MaxMemberBodyBytes && m.UniqueKey == "" }
	if n := len(run.FileMessages); n < perRequest && run.Compression != "none" && slices.ContainsFunc(run.FileMessages, isSmall) {
		run.noteDoubt("the file has so few messages that they repeat within a request, and compress far better than different ones: "+
			"use a file of at least %d messages", perRequest)
	}
}

// CheckFileMessage returns an error if a benchmark cannot send a message of a file many times and handle it at once.
func CheckFileMessage(m *client.Message) error {
	switch {
	case m.Delay != 0 || !m.DeliverAt.IsZero() || m.DelayLevel != 0:
		return errors.New("this benchmark cannot send a delayed message; remove the delay, or use 'leasemq bench delay'")
	case m.Queue != nil || m.Priority != client.PriorityNormal || m.StartWithin != 0 || m.Replace:
		return errors.New("this benchmark cannot send a message with a queue, a priority, a deadline or 'replace'; remove that field")
	}
	return nil
}

// take overwrites each of the given messages with the next one of the source. The caller must not change their bodies.
func (s *source) take(messages ...*client.Message) {
	n := uint64(len(messages))
	first := s.taken.Add(n) - n
	for i, m := range messages {
		*m = s.messages[(first+uint64(i))%uint64(len(s.messages))]
		if s.uniqueKeys || m.UniqueKey != "" { // the broker would not store a repeated key
			m.UniqueKey = rand.Text()
		}
		if s.orderKeys > 0 {
			m.OrderKey = strconv.Itoa(mathrand.IntN(s.orderKeys))
		}
		if key := protocol.RoutingKey(m.OrderKey, m.Key, m.UniqueKey); s.toShard && key != "" {
			m.Properties = append(slices.Clip(m.Properties), client.Property{Name: codec.PropertyGeneratedKey, Value: key})
		}
	}
}
