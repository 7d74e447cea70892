package work

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/text/plaintext"
)

// This file has the JSON lines of docs/reference/work-protocol.md. They are a released interface: fields and types
// may be added, but not changed.

// jobLine delivers a message. Bytes that are not UTF-8 travel in the field that ends in _base64.
type jobLine struct {
	Type             string            `json:"type"`
	Job              uint64            `json:"job"`
	ID               client.MessageID  `json:"id"`
	Topic            string            `json:"topic"`
	Group            string            `json:"group"`
	Attempt          int               `json:"attempt"`
	Failures         int               `json:"failures"`
	LastAttempt      bool              `json:"last_attempt,omitempty"`
	NextIsNew        bool              `json:"next_is_new,omitempty"`
	StepRecovery     bool              `json:"step_recovery,omitempty"`
	SavesHandled     bool              `json:"saves_handled,omitempty"`
	AtGroupLimit     bool              `json:"at_group_limit,omitempty"`
	LastTry          bool              `json:"last_try,omitempty"`
	Token            uint64            `json:"token,string"`
	Queue            int               `json:"queue"`
	Tick             time.Time         `json:"tick,omitzero"`
	Tag              string            `json:"tag,omitempty"`
	TagBase64        []byte            `json:"tag_base64,omitempty"`
	Key              string            `json:"key,omitempty"`
	KeyBase64        []byte            `json:"key_base64,omitempty"`
	OrderKey         string            `json:"order_key,omitempty"`
	OrderKeyBase64   []byte            `json:"order_key_base64,omitempty"`
	UniqueKey        string            `json:"unique_key,omitempty"`
	UniqueKeyBase64  []byte            `json:"unique_key_base64,omitempty"`
	Properties       map[string]string `json:"properties,omitempty"`
	PropertiesBase64 map[string]string `json:"properties_base64,omitempty"`
	Checkpoint       string            `json:"checkpoint,omitempty"`
	CheckpointBase64 []byte            `json:"checkpoint_base64,omitempty"`
	Body             string            `json:"body,omitempty"`
	BodyBase64       []byte            `json:"body_base64,omitempty"`
}

func newJobLine(number uint64, d *client.Delivery, body []byte) jobLine {
	l := jobLine{
		Type: "job", Job: number, ID: d.ID, Topic: d.Topic, Group: d.Group(), Queue: d.Queue,
		Attempt: d.Attempt, Failures: d.Failures, LastAttempt: d.IsLastAttempt(), Token: d.Token, Tick: d.Tick(),
	}
	l.Tag, l.TagBase64 = textOrBytes([]byte(d.Tag()))
	l.Key, l.KeyBase64 = textOrBytes([]byte(d.Key()))
	l.OrderKey, l.OrderKeyBase64 = textOrBytes([]byte(d.OrderKey()))
	l.UniqueKey, l.UniqueKeyBase64 = textOrBytes([]byte(d.UniqueKey()))
	l.Checkpoint, l.CheckpointBase64 = textOrBytes(d.Checkpoint)
	l.Body, l.BodyBase64 = textOrBytes(body)
	l.Properties, l.PropertiesBase64 = splitProperties(d.Properties())
	return l
}

func textOrBytes(b []byte) (string, []byte) {
	if utf8.Valid(b) {
		return string(b), nil
	}
	return "", b
}

// splitProperties returns the properties that are text, and the others with name and value in base64. The first value
// of a name counts.
func splitProperties(properties []client.Property) (text, binary map[string]string) {
	if len(properties) == 0 {
		return nil, nil
	}
	text, binary = map[string]string{}, map[string]string{}
	seen := map[string]bool{}
	for _, p := range properties {
		switch {
		case seen[p.Name]:
		case utf8.ValidString(p.Name) && utf8.ValidString(p.Value):
			text[p.Name] = p.Value
		default:
			binary[toBase64(p.Name)] = toBase64(p.Value)
		}
		seen[p.Name] = true
	}
	return text, binary
}

func toBase64(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }

// controlLine is any other line to the child: cancel, interrupt, saved or stop.
type controlLine struct {
	Type  string `json:"type"`
	Job   uint64 `json:"job,omitempty"`
	Cause string `json:"cause,omitempty"`
	Error string `json:"error,omitempty"`
	// TimedOut means that the job is cancelled for being too slow, so a fail line counts as a failure.
	TimedOut bool `json:"timed_out,omitempty"`
}

// cancelLine tells the child why the context of a job has ended.
func cancelLine(number uint64, cause error) *controlLine {
	l := &controlLine{Type: "cancel", Job: number, Cause: "lease_lost", Error: cause.Error()}
	switch {
	case isUnwanted(cause):
		l.Cause = "cancelled"
	case errors.Is(cause, client.ErrShutdown):
		l.Cause = "shutdown"
	case errors.Is(cause, client.ErrStalled):
		l.Cause, l.TimedOut = "stalled", true
	case errors.Is(cause, errTimeout):
		l.Cause, l.TimedOut = "timeout", true
	case errors.Is(cause, client.ErrRenewLimit):
		l.TimedOut = true
	}
	return l
}

func encodeLine(v any) []byte {
	line, _ := plaintext.JSONLine(v) // the types of this file always encode
	return line
}

// report is a line from the child.
type report struct {
	Type           string           `json:"type"`
	Job            uint64           `json:"job"`
	Error          string           `json:"error"`
	DelayMs        float64          `json:"delay_ms"`
	IgnoreRetries  bool             `json:"ignore_retries"`
	Note           string           `json:"note"`
	BatchContinues bool             `json:"batch_continues"`
	Step           anyText          `json:"step"`
	PossibleSteps  anyText          `json:"possible_steps"`
	StepOutput     anyText          `json:"step_output"`
	Restart        anyText          `json:"restart"`
	Data           string           `json:"data"`
	DataBase64     []byte           `json:"data_base64"`
	Concurrency    int              `json:"concurrency"`
	Subscriptions  []subscription   `json:"subscriptions"`
	Rules          statedRules      `json:"rules"`
	Schedules      []statedSchedule `json:"schedules"`
	CatchesSigterm bool             `json:"catches_sigterm"`
	Result         anyText          `json:"result"`
	ResultBase64   anyText          `json:"result_base64"`
	ResultError    anyText          `json:"result_error"`
	File           anyText          `json:"file"`
	Line           anyText          `json:"line"`
	Traceback      anyText          `json:"traceback"`
	Steps          stepTags         `json:"steps"`
	StepRecovery   anyText          `json:"step_recovery"`

	longResult, longData bool         // the value was skipped, because it made the line too long
	step                 *stepLine    // the other fields of a step line
	booking              *bookingLine // those of a book, withdraw or correct line
}

// data returns the bytes of a checkpoint, output or step line.
func (r *report) data() []byte {
	if r.DataBase64 != nil {
		return r.DataBase64
	}
	return []byte(r.Data)
}

// outcome returns what a handler returns for r. It reports false if r does not end a job.
func (r *report) outcome() (ends bool, err error) {
	switch r.Type {
	case "done":
		return true, nil
	case "duplicate":
		return true, client.ErrDuplicate
	case "fail":
		err = errors.New(cmp.Or(r.Error, "the command reported a failure"))
		if r.delay() > 0 {
			err = client.RetryAfter(err, r.delay())
		}
		return true, r.traced(err)
	case "reject":
		return true, r.traced(client.ErrReject(r.Error))
	case "postpone":
		if err = client.ErrPostpone(r.delay()); r.Error != "" {
			err = fmt.Errorf("%s: %w", r.Error, err)
		}
		return true, err
	}
	return false, nil
}

func (r *report) delay() time.Duration {
	return time.Duration(min(max(math.Ceil(r.DelayMs), 0), math.MaxUint32)) * time.Millisecond
}

// traced adds the place and the traceback of a fail, reject or stack line to an error.
func (r *report) traced(err error) error {
	line, _ := strconv.Atoi(string(r.Line))
	return &client.TracedError{Err: err, File: string(r.File), Line: max(line, 0), Traceback: string(r.Traceback)}
}

// saveCheckpoint saves the data of a checkpoint line. It continues for grace after ctx has ended, because a job that
// is cancelled by a shutdown still has its lease and may want to save its state.
func saveCheckpoint(ctx context.Context, grace time.Duration, d *client.Delivery, r *report) error {
	saving, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		sleep(saving, grace)
		cancel()
	})()
	d.Progress("")
	if r.longData {
		return errLongLine
	}
	return d.SaveCheckpoint(saving, r.data())
}
