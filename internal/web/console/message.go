package console

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

type attemptRow struct {
	Number   int       `json:"number"`
	End      string    `json:"end"`
	Error    string    `json:"error"`
	Consumer string    `json:"consumer"`
	Ended    time.Time `json:"ended"`
	RanS     float64   `json:"ran_s"`
}

type jobRow struct {
	Group    string       `json:"group"`
	State    string       `json:"state"`
	Shown    string       `json:"state_name"` // State as the page names it
	Ending   string       `json:"ending,omitempty"`
	Attempt  *int         `json:"attempt"` // this and Failures are null if they are unknown
	Failures *int         `json:"failures"`
	SinceS   float64      `json:"since_s"`
	LeftS    float64      `json:"left_s"`
	Consumer string       `json:"consumer"`
	Progress string       `json:"progress"` // the consumer's latest progress report
	NotedS   float64      `json:"noted_s"`  // the age of that report
	Attempts []attemptRow `json:"attempts"`

	MaxFailures uint8 `json:"max_failures,omitempty"` // the group's limit, only for a retrying job; 255 means none

	Holdup     string   `json:"holdup,omitempty"`    // why the job does not start
	Traceback  string   `json:"traceback,omitempty"` // of the last failure
	Result     *content `json:"result,omitempty"`
	ResultLost string   `json:"result_lost,omitempty"` // why the result is not available
	Output     string   `json:"output,omitempty"`      // the end of the latest attempt's output
	OutputCut  bool     `json:"output_cut,omitempty"`  // Output is not all of it

	OutputStopped       bool `json:"output_stopped,omitempty"`        // the attempt has produced more than the broker keeps
	FailuresBeforeRetry int  `json:"failures_before_retry,omitempty"` // in Attempts, but not in Failures
	messagejson.LastRun

	Steps     *stepsAnswer `json:"steps,omitempty"`
	BlockedBy *keyRow      `json:"blocked_by,omitempty"` // the order key of a blocked job
}

func (r *jobRow) lastError() string {
	if len(r.Attempts) == 0 {
		return ""
	}
	return r.Attempts[0].Error
}

// content is what a page shows of a body or a result.
type content struct {
	Body  *string `json:"body"`          // nil if the body is unavailable or binary
	Bytes int     `json:"bytes"`         // the size of the whole body
	Cut   bool    `json:"cut"`           // Body or Hex has only the beginning
	JSON  bool    `json:"json"`          // the whole body is valid JSON
	Hex   string  `json:"hex,omitempty"` // a dump of the beginning of a binary body
}

type messageAnswer struct {
	ID           string            `json:"id"`
	State        string            `json:"state"`
	Topic        string            `json:"topic"`
	Queue        int               `json:"queue"`
	Offset       count             `json:"offset"`
	Sent         time.Time         `json:"sent"`
	Due          time.Time         `json:"due"`  // only for a delayed message
	Name         string            `json:"name"` // the delayed ID, for recall and reschedule
	Key          string            `json:"key"`
	Tag          string            `json:"tag"`
	OrderKey     string            `json:"order_key"`
	UniqueKey    string            `json:"unique_key"`
	Parent       string            `json:"parent"`
	DeadParent   *deadParent       `json:"dead_parent,omitempty"`
	content                        // the body
	Props        map[string]string `json:"properties"`
	Groups       []jobRow          `json:"groups"`
	HiddenGroups int               `json:"hidden_groups,omitempty"` // further readers that the user may not see
	// Actions are the administrative actions on the message.
	Actions list[actionRow] `json:"actions"`
}

// The page shows this many bytes of a body or a result, and of a job's output.
const (
	maxShownBody   = 256 << 10
	maxShownBinary = 1 << 10
	maxShownOutput = 64 << 10
)

// parseMessageName parses a message ID or a delayed ID. The result of the former has no handle.
func parseMessageName(text string) (client.DelayedID, error) {
	if delayed, err := client.ParseDelayedID(text); err == nil {
		return delayed, nil
	}
	id, err := client.ParseMessageID(text)
	return client.DelayedID{ID: id}, err
}

func findMessage(ctx context.Context, broker *client.Client, q url.Values) (*client.MessageStatus, error) {
	id, err := parseMessageName(q.Get("id"))
	if err != nil {
		return nil, badRequest{err}
	}
	return broker.FindJob(ctx, client.JobRef{Delayed: id})
}

// message returns the page of one message: its content, and its state and attempts in each group.
func message(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	m, err := findMessage(ctx, broker, q)
	if err != nil {
		name, _ := parseMessageName(q.Get("id"))
		return nil, summary.ExplainNotFound(ctx, broker, name.ID, err)
	}
	a := messageAnswer{
		ID: m.ID.String(), State: string(m.State), Topic: m.Topic, Queue: m.Queue, Offset: count(m.Offset), Sent: m.BornAt.UTC(),
		Props: map[string]string{}, Groups: []jobRow{},
	}
	hidden, err := clienthook.Of(broker).HiddenGroups(ctx)
	if err != nil {
		return nil, err
	}
	a.HiddenGroups = hidden[m.Topic]
	if m.State == client.MessageDelayed {
		a.Due, a.Name = m.Due.UTC(), m.Delayed.String()
	}
	stored := storedMessage(ctx, broker, m)
	for _, g := range m.Groups {
		row := jobRowOf(ctx, broker, m, &g, stored)
		if row.Steps, err = stepsOf(ctx, broker, m, &g, row.lastError(), q); err != nil {
			return nil, err
		}
		a.Groups = append(a.Groups, row)
	}
	if stored != nil {
		a.read(stored)
		a.DeadParent = deadParentOf(ctx, broker, a.Parent, m.ID)
	}
	a.Actions, err = actionsOnMessage(ctx, broker, m)
	return a, err
}

// jobRowOf describes a message in one group. It omits the attempts if the broker does not report them.
func jobRowOf(
	ctx context.Context, broker *client.Client, m *client.MessageStatus, g *client.JobStatus, stored *client.StoredMessage,
) jobRow {
	x := jobRow{
		Group: g.Group, State: string(g.State), Shown: summary.StateOf(ctx, broker, m, g, stored), Ending: string(g.Ending),
		SinceS: g.Since.Seconds(), LeftS: g.Left.Seconds(), Consumer: g.ConsumerID,
		Progress: g.Progress, NotedS: g.ProgressAge.Seconds(), Attempts: []attemptRow{},
	}
	if !g.CountsUnknown {
		x.Attempt, x.Failures = &g.Attempt, &g.Failures
	}
	if x.Shown == "retrying" {
		if rules, err := clienthook.Of(broker).GroupRules(ctx, g.Group); err == nil {
			x.MaxFailures = rules.MaxFailures
		}
	}
	if x.Shown == "blocked" && stored != nil {
		x.BlockedBy, _ = blockedKey(ctx, broker, g.Group, stored.OrderKey()) // the rest of the page is useful without it
	}
	view := summary.ViewOf(ctx, broker, m, g)
	if x.ResultLost = view.ResultLost; view.HasResult {
		x.Result = new(contentOf(view.Result))
	}
	x.Output = strings.ToValidUTF8(string(view.Output[max(len(view.Output)-maxShownOutput, 0):]), "\uFFFD")
	x.OutputCut = len(view.Output) > maxShownOutput || view.OutputIncomplete
	x.Holdup = view.HoldupText()
	x.OutputStopped, x.LastRun = view.OutputCut, messagejson.LastRunOf(&view.JobEnd)
	if history, err := broker.ShowAttempts(ctx, g.Group, m.Topic, m.Queue, m.Offset); err == nil {
		x.Traceback, x.FailuresBeforeRetry = history.Traceback, summary.FailuresBeforeRetry(g, history)
		for _, t := range history.Attempts {
			x.Attempts = append(x.Attempts,
				attemptRow{t.Number, string(t.End), t.Error, t.ConsumerID, t.EndedAt.UTC(), t.Ran.Seconds()})
		}
	}
	return x
}

// storedMessage reads the content of a message. It returns nil if the message is gone or cannot be read.
func storedMessage(ctx context.Context, broker *client.Client, m *client.MessageStatus) *client.StoredMessage {
	for _, g := range m.Groups {
		if g.State != client.JobDead {
			continue
		}
		if letter, _, err := admin.ShowDead(ctx, broker, g.Group, m.ID); err == nil && letter.Message.Err() == nil {
			return letter.Message
		}
	}
	if m.State == client.MessageDelayed {
		if stored, err := broker.PeekDelayed(ctx, m.Topic, m.Delayed); err == nil && stored.Err() == nil {
			return stored
		}
	}
	if m.State != client.MessageQueued {
		return nil
	}
	if found := peekAt(ctx, broker, m.Topic, m.Queue, m.Offset); found != nil && found.ID == m.ID {
		return found
	}
	return nil
}

// download is a result that is sent as a file instead of JSON.
type download struct {
	name string
	body []byte
}

func body(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	m, err := findMessage(ctx, broker, q)
	if err != nil {
		return nil, err
	}
	stored := storedMessage(ctx, broker, m)
	if stored == nil {
		if m.State == client.MessageQueued {
			_, err = broker.Peek(ctx, m.Topic, m.Queue, m.Offset, 1) // the refusal says why the message cannot be read
		}
		return nil, cmp.Or(err, client.ErrMessageNotFound)
	}
	text, err := stored.Body()
	return download{m.ID.String(), text}, err
}

// resultFile downloads the result of a message in the group that the parameter "group" names.
func resultFile(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	id, err := parseMessageName(q.Get("id"))
	if err != nil {
		return nil, badRequest{err}
	}
	job, err := broker.InspectJob(ctx, client.JobRef{ID: id.ID, Group: q.Get("group")})
	if err == nil && !job.HasResult {
		err = fmt.Errorf("%w: the job has no stored result", client.ErrMessageNotFound)
	}
	return download{id.ID.String() + "-result", job.Result}, err
}

// read copies the keys, the properties and the beginning of the body from stored.
func (a *messageAnswer) read(stored *client.StoredMessage) {
	a.Key, a.Tag, a.OrderKey, a.UniqueKey = stored.Key(), stored.Tag(), stored.OrderKey(), stored.UniqueKey()
	a.Parent = summary.ParentOf(stored)
	for _, p := range stored.Properties() {
		a.Props[p.Name] = p.Value
	}
	if body, err := stored.Body(); err == nil {
		a.content = contentOf(body)
	}
}

func contentOf(data []byte) content {
	if text, isText := textPrefix(data, maxShownBody); isText {
		return content{Body: &text, Bytes: len(data), Cut: len(text) < len(data), JSON: json.Valid(data)}
	}
	return content{Hex: hex.Dump(data[:min(len(data), maxShownBinary)]), Bytes: len(data), Cut: len(data) > maxShownBinary}
}
