package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/summary"
)

type kindRow struct {
	Kind   string    `json:"kind"`
	Count  count     `json:"count"`
	Newest time.Time `json:"newest"`
	Error  string    `json:"error"`
}

const (
	maxKinds = 1000            // errors that are told apart
	lookTime = 5 * time.Second // for which a long list is gone through
)

// deadFields are those by which dead letters can be chosen.
var deadFields = []string{"error", "key", "topic", "id", "died"}

// deadQuery says which dead letters a request means. What a list shows by it is what Retry and Drop take.
func deadQuery(q url.Values) (d client.DeadQuery, err error) {
	d.Kind = client.ErrorKind(q.Get("kind"))
	var words []string // without a field they are text of the error
	set := func(field *string, value string) {
		if *field != "" {
			err = fmt.Errorf("%q and %q: one of them is possible", *field, value)
		}
		*field = value
	}
	id := q.Get("id")
	splitFilter(q.Get("q"), func(name string) bool { return slices.Contains(deadFields, name) }, func(name, value string) {
		switch name {
		case "key":
			set(&d.Key, value)
		case "topic":
			set(&d.Topic, value)
		case "id":
			set(&id, value)
		case "died":
			if len(value) < 2 {
				return // somebody is writing it
			}
			ago, wrong := time.ParseDuration(value[1:])
			switch at := time.Now().Add(-ago); {
			case wrong != nil || value[0] != '<' && value[0] != '>':
				err = fmt.Errorf("died:%s: an age like <5m or >2h is needed", value)
			case value[0] == '<':
				d.DiedAfter = at
			default:
				d.DiedBefore = at
			}
		default:
			words = append(words, value)
		}
	})
	d.Error = strings.Join(words, " ")
	if id != "" && err == nil {
		d.ID, err = client.ParseMessageID(id)
	}
	if err != nil {
		return d, badRequest{err}
	}
	return d, nil
}

// failed is the dead letters of a group by error, those that are many first.
func failed(ctx context.Context, broker *client.Client, group string, q url.Values) (map[string]any, error) {
	query, err := deadQuery(q)
	if err != nil {
		return nil, err
	}
	total, err := broker.CountDead(ctx, group, "")
	if err != nil {
		return nil, err
	}
	began := time.Now()
	found, looked, err := summary.Kinds(broker.DeadLetters(ctx, group, query), maxKinds, func() bool { return time.Since(began) > lookTime })
	if err != nil && !errors.Is(err, client.ErrTopicNotFound) {
		return nil, err
	}
	rows := make([]kindRow, len(found))
	for i, k := range found {
		rows[i] = kindRow{string(k.Kind), count(k.Count), k.Newest.UTC(), cmp.Or(k.Error, string(k.End))}
	}
	kinds, err := choose(rows, url.Values{"sort": q["sort"], "down": q["down"]})
	kinds.Fields = deadFields
	return map[string]any{"total": count(total), "looked": count(looked), "whole": time.Since(began) <= lookTime, "list": kinds}, err
}

type letterRow struct {
	ID       string    `json:"id"`
	Topic    string    `json:"topic"`
	Key      string    `json:"key"`
	Error    string    `json:"error"`
	End      string    `json:"end"`
	Died     time.Time `json:"died"`
	Attempts int       `json:"attempts"`
	Consumer string    `json:"consumer"`
}

// letters are single dead letters of a group: those of one kind of error, or all.
func letters(ctx context.Context, broker *client.Client, group string, q url.Values) (map[string]any, error) {
	query, err := deadQuery(q)
	if err != nil {
		return nil, err
	}
	rows, more, began := []letterRow{}, false, time.Now()
	for x, err := range broker.DeadLetters(ctx, group, query) {
		if errors.Is(err, client.ErrTopicNotFound) {
			break
		}
		if err != nil {
			return nil, err
		}
		if more = len(rows) == pageRows || time.Since(began) > lookTime; more {
			break
		}
		rows = append(rows, letterRow{x.ID.String(), x.Topic, x.Key, x.Error, string(x.End), x.DiedAt.UTC(), x.Attempts, x.ConsumerID})
	}
	chosen, err := choose(rows, url.Values{"sort": q["sort"], "down": q["down"]})
	chosen.Fields = deadFields
	return map[string]any{"list": chosen, "more": more}, err
}

// matching counts the dead letters that Retry and Drop would take. There are more if it takes longer than lookTime.
func matching(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	query, err := deadQuery(q)
	if err != nil {
		return nil, err
	}
	within, cancel := context.WithTimeout(ctx, lookTime)
	defer cancel()
	result, err := broker.RetryDead(within, q.Get("group"), query, client.DeadOptions{DryRun: true})
	more := err != nil && within.Err() != nil && ctx.Err() == nil
	if more {
		err = nil
	}
	return map[string]any{"matched": count(result.Matched), "more": more}, err
}

// actOnDead retries or drops all dead letters that match, for actTime. The answer says how many matched and how many
// are done, so that the page can go on with the rest.
func actOnDead(call func(*client.Client, context.Context, string, client.DeadQuery, client.DeadOptions) (client.DeadResult, error)) answerer {
	return func(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
		query, err := deadQuery(q)
		if err != nil {
			return nil, err
		}
		if query == (client.DeadQuery{}) && strings.TrimSpace(q.Get("all")) == "" {
			return nil, badRequest{errors.New("neither a kind of error nor a message was named")}
		}
		within, cancel := context.WithTimeout(ctx, actTime)
		defer cancel()
		result, err := call(broker, within, q.Get("group"), query, client.DeadOptions{})
		if err != nil && within.Err() != nil && ctx.Err() == nil { // the rest is for the next request
			if err = nil; result.Done+result.Gone == 0 {
				err = fmt.Errorf("nothing was done: it takes longer than %v to find what matches. Choose an error, or fewer by a filter", actTime)
			}
		}
		return map[string]count{"matched": count(result.Matched), "done": count(result.Done), "gone": count(result.Gone)}, err
	}
}
