package bench

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// Workload is one kind of load. To add one, implement this interface in a new file and list the type in Workloads. A
// value serves one run at a time, and ExecuteSweep uses it for several runs in turn.
type Workload interface {
	About() About
	// Flags selects the shared settings that the workload uses, sets their defaults, and adds its own flags.
	Flags(f *Flags)
	// Run generates the load and returns when it has ended. It creates lanes with run.Lane and starts the clock with
	// run.Begin. Measurements remain valid after an error.
	Run(ctx context.Context, run *Run) error
}

// About is the name and the help of a workload.
type About struct {
	Name, Short, Long string
	// Alone is set if the workload needs no broker, or starts its own.
	Alone bool
}

// Workloads returns a new value of each workload.
func Workloads() []Workload {
	return []Workload{&sendWorkload{}, &consumeWorkload{}, &e2eWorkload{}, &sustainedWorkload{}, &mixedWorkload{}, &delayWorkload{}, &deathsWorkload{}, &killsWorkload{}, &heartbeatWorkload{}, &workWorkload{}, &unreadWorkload{}, &ceilingWorkload{}}
}

// Settings are the settings that workloads share.
type Settings struct {
	Embedded  bool
	Dir       string // the parent of temporary directories; "" for the system's default
	Fsync, IO string // settings of the embedded broker

	Topic        string // created if missing; further topics get the suffixes -2, -3 and so on
	Topics       int    // the number of topics that share the load
	Queues       int    // queues per new topic
	Size, Batch  int    // bytes per body, messages per request
	Producers    int    // connections that send
	Consumers    int    // connections that consume
	Window       int    // requests that a connection has in flight
	Compression  string
	Bodies       string           // what generated bodies hold: random or json
	FileMessages []client.Message // if there are any, they are sent in turn instead; see CheckFileMessage
	OrderKeys    int              // if not 0, each message gets one of this many order keys
	Leases       int              // leases that another group holds during the run

	Rate     int // total messages per second; 0 for full speed
	Duration time.Duration
	Messages uint64        // 0 for no limit other than Duration
	WarmUp   time.Duration // precedes Duration and is not measured
}

// DefaultSettings returns the defaults, which a workload may change in its Flags method.
func DefaultSettings() Settings {
	return Settings{
		Fsync: "always", IO: "auto", Topic: "bench", Topics: 1, Queues: 8, Size: 1024, Batch: 64,
		Producers: 4, Consumers: 4, Window: 1, Compression: "none", Bodies: "random",
	}
}

// FlagSet is the caller's command-line parser.
type FlagSet interface {
	BoolVar(p *bool, name string, value bool, usage string)
	StringVar(p *string, name, value, usage string)
	IntVar(p *int, name string, value int, usage string)
	Uint64Var(p *uint64, name string, value uint64, usage string)
	Float64Var(p *float64, name string, value float64, usage string)
	DurationVar(p *time.Duration, name string, value time.Duration, usage string)
	WordVar(p *string, name string, words []string, usage string) // one of words; the default is *p
	BytesVar(p *int64, name, usage string)                        // a size such as 1MiB; the default is *p
	Changed(name string) bool                                     // whether the flag was given
	All() map[string]string                                       // all flags and their values
}

// Flags are the command line of a workload.
type Flags struct {
	FlagSet
	Settings Settings
}

// brokerSettings are the flags of every workload that has a broker.
var brokerSettings = []string{"embedded", "dir", "fsync", "io", "topic", "topics", "queues", "size"}

// Share adds the flags for the named shared settings, with the current f.Settings as defaults.
func (f *Flags) Share(names ...string) {
	s := &f.Settings
	for _, name := range names {
		switch name {
		case "embedded":
			f.BoolVar(&s.Embedded, name, s.Embedded,
				"start a broker as a child process in a temporary directory, instead of using --addr")
		case "dir":
			f.StringVar(&s.Dir, name, s.Dir,
				"parent of the temporary directories (default: the system's temporary directory)")
		case "fsync":
			f.WordVar(&s.Fsync, name, []string{"always", "interval", "never"}, "flush policy of the embedded broker")
		case "io":
			f.WordVar(&s.IO, name, []string{"auto", "mapped", "staged"}, "how the embedded broker writes its log")
		case "topic":
			f.StringVar(&s.Topic, name, s.Topic, "topic to use; it is created if it does not exist")
		case "topics":
			f.IntVar(&s.Topics, name, s.Topics,
				"number of topics; additional ones are named TOPIC-2, TOPIC-3 and so on")
		case "queues":
			f.IntVar(&s.Queues, name, s.Queues, "number of queues of a new topic")
		case "size":
			f.IntVar(&s.Size, name, s.Size, "size of a message body")
		case "batch":
			f.IntVar(&s.Batch, name, s.Batch, "number of messages per request")
		case "producers":
			f.IntVar(&s.Producers, name, s.Producers, "number of sending connections")
		case "consumers":
			f.IntVar(&s.Consumers, name, s.Consumers, "number of consuming connections, each with its own session")
		case "window":
			f.IntVar(&s.Window, name, s.Window, "number of requests in flight per connection")
		case "compression":
			f.WordVar(&s.Compression, name, []string{"default", "none", "zstd", "s2"},
				"compression of bodies; default is the client's own; with zstd or s2, random bodies are half zeros")
		case "bodies":
			f.WordVar(&s.Bodies, name, []string{"random", "json"},
				"generated bodies: random bytes, or JSON events whose mean size is --size")
		case "keys":
			f.IntVar(&s.OrderKeys, name, s.OrderKeys, "number of order keys to assign at random; 0 assigns none")
		case "leases":
			f.IntVar(&s.Leases, name, s.Leases,
				"number of leases that another group holds on a separate topic during the run")
		case "rate":
			f.IntVar(&s.Rate, name, s.Rate,
				"total messages per second, which is also a goal; 0 sends at full speed")
		case "duration":
			f.DurationVar(&s.Duration, name, s.Duration, "duration of the run, not counting the warm-up")
		case "messages":
			f.Uint64Var(&s.Messages, name, s.Messages, "maximum number of messages")
		case "warm-up":
			f.DurationVar(&s.WarmUp, name, s.WarmUp, "initial period that is not measured")
		default:
			panic("bench: no shared setting is called " + name)
		}
	}
}

// check returns a *SettingError for a setting that is out of range.
func (s *Settings) check() error {
	for _, x := range []struct {
		name               string
		value, least, most int
	}{
		{"topics", s.Topics, 1, 10_000},
		{"queues", s.Queues, 1, protocol.MaxQueuesPerTopic},
		{"batch", s.Batch, 1, protocol.MaxSendEntries},
		{"producers", s.Producers, 1, 10_000},
		{"consumers", s.Consumers, 1, 10_000},
		{"window", s.Window, 1, 10_000},
		{"size", s.Size, 0, protocol.MaxBodyBytes},
		{"keys", s.OrderKeys, 0, math.MaxInt32},
		{"leases", s.Leases, 0, 16_000_000},
	} {
		if x.value < x.least || x.value > x.most {
			return &SettingError{fmt.Errorf("--%s is out of range: %d to %d", x.name, x.least, x.most)}
		}
	}
	if s.Rate < 0 || s.Duration < 0 || s.WarmUp < 0 {
		return &SettingError{errors.New("--rate, --duration or --warm-up is negative")}
	}
	return nil
}

// SettingError reports an invalid setting.
type SettingError struct{ Err error }

func (e *SettingError) Error() string { return e.Err.Error() }
func (e *SettingError) Unwrap() error { return e.Err }

// topics returns the names of the run's topics.
func (s *Settings) topics() []string {
	names := []string{s.Topic}
	for i := 2; i <= s.Topics; i++ {
		names = append(names, fmt.Sprintf("%s-%d", s.Topic, i))
	}
	return names
}

// producerOptions returns the producer options for the run's compression setting.
func (s *Settings) producerOptions() client.ProducerOptions {
	o := client.ProducerOptions{Compression: client.CompressNone, CompressAbove: 1}
	switch s.Compression {
	case "default":
		return client.ProducerOptions{}
	case "zstd":
		o.Compression = client.CompressZstd
	case "s2":
		o.Compression = client.CompressS2
	}
	return o
}

// body returns a message body of incompressible noise. With zstd or s2, every second block of 32 bytes is zero, so
// that it compresses to about half.
func (s *Settings) body(size int, seed uint64) []byte {
	b := noise(size, seed)
	if s.Compression == "zstd" || s.Compression == "s2" {
		for i := range b {
			if i%64 >= 32 {
				b[i] = 0
			}
		}
	}
	return b
}
