package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client/internal/answers"
	"github.com/leasemq/leasemq/client/internal/locator"
	"github.com/leasemq/leasemq/protocol"
)

// ErrWrongShard means that the broker at a shard's address has the name of another shard, or that a shard has refused a
// message whose key belongs to another one; see StatusError.RightShard. Nothing was stored.
var ErrWrongShard = errors.New("leasemq: wrong shard")

// Shards is a connection to each of several independent brokers or clusters that share the load of the same topics. It
// is for senders, because a worker serves one shard. It is safe for concurrent use. See docs/shards.md.
type Shards struct {
	names   []string // sorted
	clients []*Client
}

// firstAttemptWithin is how long DialShards waits for a shard that neither answers nor refuses the connection.
const firstAttemptWithin = 2 * time.Second

// DialShards connects to a list of named shards, such as "a=host1:7650,b=host2:7650". Each address is one that Dial
// accepts, so the nodes of a cluster follow its name: "a=a1:7650,a2:7650,a3:7650,b=b1:7650,b2:7650,b3:7650". All
// senders must use the names that "leasemq shard set" has stored, in any order.
//
// A shard that is down delays DialShards for at most 2 s, and is then connected in the background. With
// Options.ConnectInBackground, DialShards waits for none. Options.DialFor and Options.Shard are ignored.
// Each connection to a shard that has stored another list logs a warning.
//
// Errors: ErrInvalid for a malformed list; ErrWrongShard; an error of Dial if a retry cannot fix it, or if every shard
// has refused the connection.
func DialShards(ctx context.Context, list string, o Options) (*Shards, error) {
	names, addrs, err := splitShards(list)
	if err != nil {
		return nil, err
	}
	s := &Shards{names: names, clients: make([]*Client, len(names))}
	failures := make([]error, len(names))
	var dialing sync.WaitGroup
	for i, name := range names {
		o := o
		o.shardList = &shardList{names: names}
		dialing.Go(func() { s.clients[i], failures[i] = dialShard(ctx, name, addrs[name], o) })
	}
	dialing.Wait()
	failed := slices.Index(s.clients, nil)
	mayListen := func(err error) bool { return !locator.IsConnectionRefused(err) }
	if failed < 0 && !slices.ContainsFunc(failures, mayListen) {
		failed = 0
	}
	if failed >= 0 {
		s.Close()
		return nil, fmt.Errorf("shard %s: %w", names[failed], failures[failed])
	}
	return s, nil
}

// dialShard returns the error of the first attempt to connect. If a later attempt may succeed, it also returns a
// client.
func dialShard(ctx context.Context, name, addr string, o Options) (*Client, error) {
	o.Shard, o.DialFor = name, 0
	if o.ConnectInBackground {
		return Dial(ctx, addr, o)
	}
	attempt, cancel := context.WithTimeout(ctx, firstAttemptWithin)
	defer cancel()
	c, failure := Dial(attempt, addr, o)
	if failure == nil || !shouldRetryDial(failure) || ctx.Err() != nil {
		return c, failure
	}
	o.ConnectInBackground = true
	c, err := Dial(ctx, addr, o)
	return c, cmp.Or(err, failure)
}

// splitShards parses the list of DialShards. Its errors quote no address, which may hold a password.
func splitShards(list string) (sortedNames []string, addrs map[string]string, err error) {
	const form = "as in a=host1:7650,b=host2:7650"
	addrs = map[string]string{}
	name := ""
	for entry := range strings.SplitSeq(list, ",") {
		entry = strings.TrimSpace(entry)
		before, addr, isNamed := strings.Cut(entry, "=")
		switch {
		case !isNamed && name != "" && entry != "":
			addrs[name] += "," + entry
			continue
		case addr == "":
			return nil, nil, fmt.Errorf("%w: each shard needs a name and an address, %s", ErrInvalid, form)
		case protocol.CheckName("shard", before) != nil:
			return nil, nil, fmt.Errorf("%w: the name of a shard has letters, digits, '.', '_' and '-', %s", ErrInvalid, form)
		case addrs[before] != "":
			return nil, nil, fmt.Errorf("%w: the list names the shard %s twice", ErrInvalid, before)
		}
		name, addrs[before], sortedNames = before, addr, append(sortedNames, before)
	}
	slices.Sort(sortedNames)
	return sortedNames, addrs, nil
}

// checkShard returns ErrWrongShard if a broker has stated another name than the expected one. Either may be empty.
func checkShard(expected, stated string) error {
	if expected == "" || stated == "" || stated == expected {
		return nil
	}
	return fmt.Errorf("%w: the address of shard %s leads to shard %q", ErrWrongShard, expected, stated)
}

// Names returns the names of the shards in ascending order.
func (s *Shards) Names() []string { return slices.Clone(s.names) }

// Client returns the client of a shard, or nil if no shard has that name. Close closes it.
func (s *Shards) Client(name string) *Client {
	if i, ok := slices.BinarySearch(s.names, name); ok {
		return s.clients[i]
	}
	return nil
}

// ShardOf returns the shard of a message's order key, or else of its key, or else of its unique key. It returns "" for
// a message without any of them, which may go to any shard.
func (s *Shards) ShardOf(m *Message) string {
	if key := m.routingKey(); key != "" {
		return s.names[s.indexOfKey(key)]
	}
	return ""
}

func (m *Message) routingKey() string { return protocol.RoutingKey(m.OrderKey, m.Key, m.UniqueKey) }

func (s *Shards) indexOfKey(key string) int { return protocol.ShardOfKey(s.names, key) }

// nameRightShard completes the error of a message that belongs to the shard with an index in the broker's list.
func (e *StatusError) nameRightShard(names []string, index int) {
	e.RightShard, e.cause = answers.EntryAt(names, index), ErrWrongShard
	e.Message = fmt.Sprintf("wrong shard: the key belongs to shard %s; send it there, or route over the shards %s",
		e.RightShard, strings.Join(names, ","))
}

// Close calls Client.Close for all shards at the same time.
func (s *Shards) Close() error {
	var closing sync.WaitGroup
	errs := make([]error, len(s.clients))
	for i, c := range s.clients {
		if c != nil {
			closing.Go(func() {
				if err := c.Close(); err != nil {
					errs[i] = fmt.Errorf("shard %s: %w", s.names[i], err)
				}
			})
		}
	}
	closing.Wait()
	return errors.Join(errs...)
}
