package httpapi

import (
	"context"
	"errors"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

const (
	idempotencyHeader = "Idempotency-Key"
	// duplicateHeader marks every response to a send whose unique key the topic already knew.
	duplicateHeader = "Leasemq-Duplicate"
	// compareTime limits how long the comparison of a duplicate delays a send that does not wait for its job.
	compareTime = time.Second
)

// uniqueKey returns the parameter unique_key or the header Idempotency-Key. An empty value is an error, because the
// caller would wrongly believe that it can repeat the request safely.
func (x *exchange) uniqueKey() (string, error) {
	keys := slices.Concat(x.query["unique_key"], x.r.Header[idempotencyHeader])
	if len(keys) == 0 {
		return "", nil
	}
	key := keys[0]
	if slices.ContainsFunc(keys[1:], func(other string) bool { return other != key && unquote(other) != key }) {
		return "", invalid("the request has different unique keys: use either unique_key or one %s", idempotencyHeader)
	}
	if !x.query.Has("unique_key") {
		key = unquote(key)
	}
	if key == "" {
		return "", invalid("the unique key is empty")
	}
	return key, nil
}

var (
	quotedString = regexp.MustCompile(`^"([^"\\]|\\["\\])*"$`) // a string of RFC 8941
	unescaper    = strings.NewReplacer(`\"`, `"`, `\\`, `\`)
)

// unquote returns the content of a quoted string, and any other value as it is.
func unquote(value string) string {
	if !strings.HasPrefix(value, `"`) || !quotedString.MatchString(value) {
		return value
	}
	return unescaper.Replace(value[1 : len(value)-1])
}

// checkSameJob returns the error 422 if the duplicate m differs from the first message with its key, or cannot be
// compared with it, because the caller would otherwise take that message's result for its own.
func (x *exchange) checkSameJob(ctx context.Context, first *client.SendResult, m *client.Message) error {
	parts, err := x.differingParts(ctx, first, m, x.query.Get("group"))
	if len(parts) == 0 {
		return err
	}
	e := newError(http.StatusUnprocessableEntity, "key_reused", "this "+idempotencyHeader+
		" belongs to an earlier request with another "+strings.Join(parts, " and ")+": use a new key for each job")
	e.ID = first.ID.String()
	return e
}

// knownDifferences is differingParts for a send that does not wait. That send has succeeded, so it reports no difference
// if the user may not read the first message, or if the comparison fails or is slow.
func (x *exchange) knownDifferences(ctx context.Context, first *client.SendResult, m *client.Message) []string {
	user, _, _ := x.r.BasicAuth()
	if !x.server.opts.MayLook(x.topic, user) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, compareTime)
	defer cancel()
	parts, _ := x.differingParts(ctx, first, m, x.server.opts.DefaultGroup(x.topic, user))
	return parts
}

// differingParts returns in which of "body" and "tag" the duplicate m differs from the first message with its key. It
// returns nothing if the topic compares only keys, and an error if they cannot be compared. group has the first one's
// result.
func (x *exchange) differingParts(
	ctx context.Context, first *client.SendResult, m *client.Message, group string,
) (parts []string, err error) {
	if x.server.lookups.Acquire(ctx, 1) != nil {
		return nil, errMemory
	}
	defer x.server.lookups.Release(1)
	origin, err := x.originOf(ctx, first, group)
	if err != nil {
		return nil, err
	}
	if origin.BodyHash != protocol.HashOfBody(m.Body) {
		parts = append(parts, "body")
	}
	if origin.Tag != m.Tag {
		parts = append(parts, "tag")
	}
	if len(parts) == 0 {
		return nil, nil
	}
	if joins, err := x.joinsJobs(ctx, origin.Tag); joins || err != nil {
		return nil, err
	}
	return parts, nil
}

// originOf describes the message that a duplicate refers to. If that is gone or damaged, it asks the message's result
// in a group, and returns the error 422 if there is none that knows.
func (x *exchange) originOf(ctx context.Context, first *client.SendResult, group string) (protocol.Origin, error) {
	stored, err := x.readFirst(ctx, first)
	refusal, refused := errors.AsType[*client.StatusError](err)
	isDamaged := refused && refusal.Status == client.StatusUnreadable && refusal.Reason != client.ReasonTemporary
	if err != nil && !isDamaged && !errors.Is(err, client.ErrHandleNotFound) {
		return protocol.Origin{}, err
	}
	if stored != nil {
		if body, err := stored.Body(); err == nil {
			return protocol.Origin{BodyHash: protocol.HashOfBody(body), Tag: stored.Tag()}, nil
		}
	}
	origin, ok, err := plumbing.OriginOfResult(ctx, x.login.client, x.topic, group, first.ID)
	if ok || err != nil && !errors.Is(err, client.ErrHandleNotFound) {
		return origin, err
	}
	e := newError(http.StatusUnprocessableEntity, "key_unchecked", "this "+idempotencyHeader+" belongs to an earlier "+
		"request, which is too old or too damaged to be compared: if this request repeats it, its job has the id in this "+
		"answer; otherwise use a new key")
	e.ID = first.ID.String()
	return origin, e
}

// readFirst reads the message that a duplicate refers to. It returns nil without an error if that message is gone.
func (x *exchange) readFirst(ctx context.Context, first *client.SendResult) (*client.StoredMessage, error) {
	c, job := x.login.client, client.JobRef{ID: first.ID}
	if id, delayed := first.Delayed(); delayed {
		job.Delayed = id
	}
	for {
		m, err := x.locate(ctx, job)
		switch {
		case errors.Is(err, client.ErrMessageNotFound):
			return nil, nil
		case err != nil:
			return nil, err
		case m.State == client.MessageQueued:
			return readQueued(ctx, c, m)
		case m.State != client.MessageDelayed:
			return nil, nil
		}
		if stored, err := c.PeekDelayed(ctx, x.topic, m.Delayed); !errors.Is(err, client.ErrNotPending) {
			return stored, err
		}
	}
}

// readQueued reads a message from its queue, or else from a group's dead letters. It returns nil if neither has it.
func readQueued(ctx context.Context, c *client.Client, m *client.MessageStatus) (*client.StoredMessage, error) {
	found, err := c.Peek(ctx, m.Topic, m.Queue, m.Offset, 1)
	if err != nil {
		return nil, err
	}
	if len(found.Messages) == 1 && found.Messages[0].ID == m.ID {
		return found.Messages[0], nil
	}
	for _, g := range m.Groups {
		if g.State != client.JobDead {
			continue
		}
		if letter, _, err := admin.ShowDead(ctx, c, g.Group, m.ID); err == nil {
			return letter.Message, nil
		}
	}
	return nil, ctx.Err()
}

// joinsJobs reports whether the topic keeps one job with a tag per key, which callers with different bodies share on purpose.
func (x *exchange) joinsJobs(ctx context.Context, tag string) (bool, error) {
	rules, err := plumbing.UniqueRules(ctx, x.login.client, x.topic)
	if errors.Is(err, client.ErrTopicNotFound) {
		return false, nil
	}
	return rules.Of(tag).Until != protocol.UniqueUntilWindow, err
}
