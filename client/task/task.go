package task

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/sealed"
	"github.com/leasemq/leasemq/client/internal/taskjson"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// None is the type of the arguments of a task that takes none, and of the result of a task that returns none.
type None = struct{}

// Task is the declaration of a function with arguments of type A and a result of type R. It never changes, and is safe for
// concurrent use.
type Task[A, R any] struct{ declaration }

// New declares a task without a result. A is a struct whose exported fields are the arguments, or a map. The name has 1 to
// 255 bytes and no white space. It identifies the task in stored jobs and in other programs, so it should never change.
//
// New is meant for package-level variables, and panics if the name, A or an option is invalid.
func New[A any](name string, options ...Option) *Task[A, None] {
	return NewWithResult[A, None](name, options...)
}

// NewWithResult is like New, for a task that returns an R to Job.Wait.
func NewWithResult[A, R any](name string, options ...Option) *Task[A, R] {
	t := &Task[A, R]{declaration{name: name, topic: DefaultTopic}}
	for _, o := range options {
		o.apply(&t.declaration)
	}
	if err := errors.Join(checkName(name), taskjson.CheckArguments(reflect.TypeFor[A]()), t.checkOptions()); err != nil {
		panic(t.wrap(err))
	}
	return t
}

func checkName(name string) error {
	if name == "" || len(name) > protocol.MaxFieldBytes || !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsSpace) {
		return fmt.Errorf("the name must be UTF-8 of 1 to %d bytes, without white space", protocol.MaxFieldBytes)
	}
	return nil
}

// Name returns the task's name, which is the tag of its messages.
func (t *Task[A, R]) Name() string { return t.name }

// Sender stores messages, and serves the methods of their Jobs. A *client.Producer is a Sender, and so are a
// *client.ShardedProducer, a producer of otelleasemq and a tasktest.Queue.
// Unless the topic exists, the producer needs client.ProducerOptions.Create.
//
// Later versions may add methods, so a type of your own must embed a Sender. It can then override methods such as Send.
type Sender interface {
	sealed.Sender

	Send(context.Context, *client.Message) (client.SendResult, error)
	Wait(context.Context, client.JobRef) (client.JobEnd, error)
	InspectJob(context.Context, client.JobRef) (client.JobView, error)
	CancelJob(context.Context, client.JobRef) ([]client.CancelledJob, error)
	SignalWithKey(ctx context.Context, job client.JobRef, name, key string, value []byte) (duplicate bool, err error)
	StepsOfJob(context.Context, client.JobRef) (client.JobSteps, error)
}

// Send stores a job that calls the task with args. The options override those of the declaration. If args cannot be
// encoded, nothing is sent. The other errors are those of client.Producer.Send.
func (t *Task[A, R]) Send(ctx context.Context, s Sender, args A, options ...SendOption) (*Job[R], error) {
	m, err := t.Message(args, options...)
	if err != nil {
		return nil, err
	}
	sent, err := s.Send(ctx, m)
	if err != nil {
		return nil, t.wrap(err)
	}
	return &Job[R]{
		ID: sent.ID, Duplicate: sent.Duplicate, Shard: sent.Shard, sender: s, task: &t.declaration, topic: m.Topic, handle: sent.Handle,
	}, nil
}

// Message returns the message that Send would send. Use it with client.Producer.SendBatch or SendAsync, in a
// client.Schedule, or in an outbox. It fails if args cannot be encoded as a JSON object.
func (t *Task[A, R]) Message(args A, options ...SendOption) (*client.Message, error) {
	body, err := taskjson.EncodeArguments(&args)
	if err != nil {
		return nil, t.wrap(err)
	}
	return t.message(body, options), nil
}

// Job returns the job with an id, so that another process than the sender can wait for it. Ids can be guessed, so name a job
// in a URL by a random UniqueKey, such as rand.Text(), and find it with JobByKey.
//
// Job.Wait returns client.ErrMessageNotFound for the job of another task. That check reads the job's
// message, or its result once the message is deleted.
func (t *Task[A, R]) Job(s Sender, id client.MessageID) *Job[R] {
	return &Job[R]{ID: id, sender: s, task: &t.declaration, topic: t.topic, unverified: true}
}

// JobByKey returns the job that is sent with UniqueKey(key), or for which an outbox has returned key. Job.Wait returns
// client.ErrMessageNotFound for a job that has not been sent. If an outbox may be in use, it first looks for up to 30 s.
// The key finds the job while it is delayed, open or dead, and at least until the key expires; see UniqueFor.
func (t *Task[A, R]) JobByKey(s Sender, key string) *Job[R] {
	job := &Job[R]{sender: s, task: &t.declaration, topic: t.topic, uniqueKey: t.qualify(key)}
	job.unverified = strings.Count(job.uniqueKey, ":") > 1 // the name of the task could end at either colon
	if strings.HasPrefix(key, t.qualify("")) || outboxToken.MatchString(key) {
		job.outboxKey, job.unverified = key, true
		if len(job.uniqueKey) > protocol.MaxFieldBytes {
			job.uniqueKey = key
		}
	}
	return job
}

// outboxToken matches the key that an outbox gives to a message without one.
var outboxToken = regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)

// qualify returns the unique key of a message. The keys of a topic are shared by all its tasks.
func (t *declaration) qualify(key string) string { return t.name + ":" + key }

func (t *declaration) message(body []byte, options []SendOption) *client.Message {
	both := &struct { // one allocation
		message    client.Message
		properties [1]client.Property
	}{message: client.Message{Topic: t.topic, Tag: t.name, Body: body}}
	m := &both.message
	for _, o := range t.defaults {
		o(m)
	}
	for _, o := range options {
		o(m)
	}
	if m.UniqueKey != "" {
		m.UniqueKey = t.qualify(m.UniqueKey)
	}
	// A topic that this message creates gets priorities, because the message states one. Message.Priority overrides it.
	both.properties[0] = client.Property{Name: codec.PropertyPriority, Value: "normal"}
	m.Properties = append(both.properties[:], m.Properties...)
	return m
}

func (t *declaration) wrap(err error) error { return fmt.Errorf("task %q: %w", t.name, err) }
