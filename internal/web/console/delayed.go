package console

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/jobsearch"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

type delayedRow struct {
	ID    string    `json:"id"` // the message ID
	Name  string    `json:"name"`
	Due   time.Time `json:"due"`
	Tag   string    `json:"tag"`
	Key   string    `json:"key"`
	Queue int       `json:"queue"`
	Sent  time.Time `json:"sent"`
	Bytes int       `json:"bytes"`

	UniqueKey string `json:"unique_key"`
}

// delayedFields are the fields by which delayed messages can be filtered.
var delayedFields = []string{"due", "key", "task", "tag", "id"}

// delayedQuery is a parsed filter for delayed messages.
type delayedQuery struct {
	from, until time.Time // bounds of the due time; zero for no bound
	key, tag    string
	words       []string // in lower case; each is a part of the key, the tag or the unique key, or of the ID
	id          string
	search      func(client.DelayedID) bool // nil unless the filter is read as a search
}

func readDelayedQuery(text string, now time.Time) (d delayedQuery, err error) {
	set := func(field *string, value string) {
		if *field != "" && *field != value {
			err = badRequest{fmt.Errorf("%q and %q: one of them is possible", *field, value)}
		}
		*field = value
	}
	splitFilter(text, func(name string) bool { return slices.Contains(delayedFields, name) }, func(name, value string) {
		switch name {
		case "due":
			if value == "<" || value == ">" {
				return // the user is still typing
			}
			at, wrong := readMoment(timetext.Future, value[1:], now)
			switch {
			case wrong != nil || value[0] != '<' && value[0] != '>':
				err = badRequest{fmt.Errorf("due:%s: a time like >2h or <2026-12-24T15:00 (UTC) is needed", value)}
			case value[0] == '<' && (d.until.IsZero() || at.Before(d.until)):
				d.until = at
			case value[0] == '>' && at.After(d.from):
				d.from = at
			}
		case "id":
			set(&d.id, value)
		case "task", "tag":
			set(&d.tag, value)
		case "key":
			set(&d.key, value)
		default:
			d.words = append(d.words, strings.ToLower(value))
		}
	})
	return d, err
}

// minIDPart is how long a word must be to match a part of an ID. A number such as 17 occurs in many IDs by chance.
const minIDPart = 8

// fits reports whether a message has the key, the tag and all words of the query, and matches its search.
func (d *delayedQuery) fits(m *admin.DelayedInfo) bool {
	shown := strings.ToLower(m.Key + "\n" + m.Tag + "\n" + m.UniqueKey)
	isMissing := func(word string) bool {
		return !strings.Contains(shown, word) && (len(word) < minIDPart || !strings.Contains(m.ID.String(), word))
	}
	return (d.key == "" || m.Key == d.key) && (d.tag == "" || m.Tag == d.tag) && !slices.ContainsFunc(d.words, isMissing) &&
		(d.search == nil || d.search(m.ID))
}

// readMoment reads a time with timetext.Future or timetext.Past. A time without a zone is in UTC.
func readMoment(parse func(string, time.Time) (time.Time, error), text string, now time.Time) (time.Time, error) {
	bare := strings.TrimSuffix(strings.TrimPrefix(strings.TrimSpace(text), "at "), "(UTC)") // as the page's examples have it
	if at, err := parse(bare, now.UTC()); err == nil {
		return at, nil
	}
	return time.Time{}, badRequest{fmt.Errorf("%q: a time like 2h or 2026-12-24T15:00 (UTC) is needed", text)}
}

// delayed returns a page of a topic's delayed messages, earliest due time first.
func delayed(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	text := q.Get("q")
	terms, rest := jobsearch.NewFilter(text, delayedFields)
	searches := terms != nil && q.Get("by") == bySearch
	if searches {
		text = rest
	}
	query, err := readDelayedQuery(text, time.Now())
	if err != nil {
		return nil, err
	}
	backlog, err := broker.Backlog(ctx, client.BacklogFilter{})
	if err != nil {
		return nil, err
	}
	n := map[string]count{}
	for i := range backlog {
		if x := &backlog[i]; x.Delayed > 0 || x.Topic == q.Get("topic") {
			n[x.Topic] = count(x.Delayed) // the same in every row of the topic
		}
	}
	if query.id != "" {
		return delayedByID(ctx, broker, query.id, n)
	}
	topic, topics := choices(n, q.Get("topic"))
	if topic == "" {
		return map[string]any{"topic": ""}, nil
	}
	chosen := list[delayedRow]{Fields: delayedFields}
	if searches {
		chosen.By, query.search = bySearch, func(id client.DelayedID) bool {
			m, err := broker.PeekDelayed(ctx, topic, id)
			return err == nil && m.Err() == nil && terms.Selects(m, m.Key())
		}
	}
	rows, next, whole, err := nextDelayed(ctx, broker, topic, q.Get("behind"), &query)
	if err != nil {
		return nil, err
	}
	if _, err := parseMessageName(strings.TrimSpace(text)); len(rows) == 0 && err == nil {
		// The message may be in another topic, or no longer delayed.
		if found, err := delayedByID(ctx, broker, strings.TrimSpace(text), n); err == nil {
			return found, nil
		}
	}
	if len(rows) == 0 && whole && terms != nil && q.Get("by") == "" && q.Get("behind") == "" {
		return delayed(ctx, broker, url.Values{"topic": {topic}, "q": {text}, "by": {bySearch}})
	}
	chosen.Rows, chosen.Found, chosen.More, chosen.Partial = rows, len(rows), whole && next != "", !whole
	return map[string]any{"topic": topic, "choices": topics, "pending": n[topic], "next": next, "list": chosen}, nil
}

// nextDelayed reads up to pageRows messages that match query, after a mark. next is the mark for the following page, or
// empty if there is none. whole is false if the search stopped at lookTime.
func nextDelayed(
	ctx context.Context, broker *client.Client, topic, mark string, query *delayedQuery,
) (rows []delayedRow, next string, whole bool, err error) {
	rows = []delayedRow{}
	for began := time.Now(); ; {
		// Read no more than fit, or the next page would skip some.
		part := admin.DelayedQuery{From: query.from, After: mark, Max: pageRows - len(rows)}
		mark = ""
		for m, err := range admin.ListDelayed(ctx, broker, topic, part) {
			if err != nil || !query.until.IsZero() && m.Due.After(query.until) {
				return rows, "", true, err
			}
			if mark = m.Mark; query.fits(m) {
				rows = append(rows, delayedRow{m.ID.ID.String(), m.ID.String(), m.Due.UTC(), m.Tag, m.Key, m.Queue, m.BornAt.UTC(), m.Bytes, m.UniqueKey})
			}
		}
		if whole = mark == "" || len(rows) == pageRows; whole || time.Since(began) > lookTime {
			return rows, mark, whole, nil
		}
	}
}

// delayedByID finds a message by its message ID or its delayed ID. n has the number of delayed messages by topic.
func delayedByID(ctx context.Context, broker *client.Client, text string, n map[string]count) (any, error) {
	name, err := client.ParseDelayedID(text)
	var m *client.MessageStatus
	if err == nil {
		m, err = broker.FindJob(ctx, client.JobRef{Delayed: name})
	} else if id, wrong := client.ParseMessageID(text); wrong != nil {
		return nil, badRequest{wrong}
	} else {
		m, err = broker.FindJob(ctx, client.JobRef{ID: id})
	}
	if err != nil {
		return nil, err
	}
	chosen := list[delayedRow]{Rows: []delayedRow{}, Fields: delayedFields}
	if m.State == client.MessageDelayed {
		row := delayedRow{ID: m.ID.String(), Name: m.Delayed.String(), Due: m.Due.UTC(), Queue: m.Queue, Sent: m.BornAt.UTC()}
		if stored := storedMessage(ctx, broker, m); stored != nil {
			row.Tag, row.Key, row.UniqueKey = stored.Tag(), stored.Key(), stored.UniqueKey()
		}
		chosen.Rows = append(chosen.Rows, row)
	}
	chosen.Found = len(chosen.Rows)
	_, topics := choices(n, m.Topic)
	return map[string]any{
		"topic": m.Topic, "choices": topics, "pending": n[m.Topic],
		"state": m.State, "id": m.ID.String(), "list": chosen,
	}, nil
}

// recall recalls a delayed message, so that it is never delivered.
func recall(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	name, err := client.ParseDelayedID(q.Get("name"))
	if err != nil {
		return nil, err
	}
	results, err := clienthook.Of(broker).Recall(ctx, q.Get("topic"), name)
	if err != nil {
		return nil, err
	}
	return struct{}{}, results[0]
}

// reschedule changes the due time of a delayed message. The parameter "when" is a delay or a time.
func reschedule(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	name, err := client.ParseDelayedID(q.Get("name"))
	if err != nil {
		return nil, err
	}
	var at time.Time
	after, durationErr := timetext.Duration(cmp.Or(q.Get("when"), "none"))
	if durationErr != nil {
		if at, err = readMoment(timetext.Future, q.Get("when"), time.Now()); err != nil {
			return nil, err
		}
	}
	if after < 0 || !at.IsZero() && time.Since(at) > time.Minute { // "now" and the current minute are no mistakes
		return nil, badRequest{fmt.Errorf("%q is in the past. To deliver the message at once, write now", q.Get("when"))}
	}
	if after > client.MaxDelay || time.Until(at) > client.MaxDelay {
		return nil, badRequest{fmt.Errorf("%q is too far ahead. A message can be delayed for at most %d days",
			q.Get("when"), client.MaxDelay/(24*time.Hour))}
	}
	r, err := broker.Reschedule(ctx, q.Get("topic"), name, after, at)
	if err != nil {
		return nil, err
	}
	return map[string]any{"due": r.Due.UTC()}, nil
}
