package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/text/plaintext"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

// deadLine is a dead letter or a retrying job as JSON.
type deadLine struct {
	Group         string     `json:"group,omitempty"` // only in dlq list
	ID            string     `json:"id"`
	Topic         string     `json:"topic"`
	Queue         int        `json:"queue"`
	Offset        uint64     `json:"offset"`
	Key           string     `json:"key,omitempty"`
	KeyBase64     []byte     `json:"key_base64,omitempty"` // replaces Key if that is not UTF-8
	Tag           string     `json:"tag,omitempty"`
	TagBase64     []byte     `json:"tag_base64,omitempty"`
	BornAt        time.Time  `json:"born_at"`
	DiedAt        *time.Time `json:"died_at,omitempty"`
	FailedAt      *time.Time `json:"failed_at,omitempty"` // only for a retrying job, like NextInS
	NextInS       float64    `json:"next_in_s,omitempty"`
	Bytes         int        `json:"bytes"`
	Attempts      int        `json:"attempts"`
	Failures      int        `json:"failures"`
	Expiries      int        `json:"expiries"`
	SessionLosses int        `json:"session_losses"`
	End           string     `json:"end"`
	Kind          string     `json:"kind"`
	Error         string     `json:"error,omitempty"`
	Consumer      string     `json:"consumer,omitempty"`
}

func deadLineOf(x *client.DeadLetter) deadLine {
	line := deadLine{
		ID: x.ID.String(), Topic: x.Topic, Queue: x.Queue, Offset: x.Offset, BornAt: x.BornAt.UTC(), DiedAt: utc(x.DiedAt), Bytes: x.Bytes,
		Attempts: x.Attempts, Failures: x.Failures, Expiries: x.Expiries, SessionLosses: x.SessionLosses,
		End: string(x.End), Kind: string(x.Kind), Error: x.Error, Consumer: x.ConsumerID,
	}
	line.Key, line.KeyBase64 = messagejson.Text(x.Key)
	line.Tag, line.TagBase64 = messagejson.Text(x.Tag)
	return line
}

// utc returns t in UTC for JSON output, or nil for the zero time.
func utc(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	t = t.UTC()
	return &t
}

func (a *app) dlqList(of *jobState) *cobra.Command {
	var f deadFlags
	var scope groupScope
	var all bool
	var most int
	c := &cobra.Command{
		Use:     "list [--group G]",
		Aliases: []string{"ls"},
		Short:   "List " + of.noun + "s, grouped by error",
		Long: fmt.Sprintf(`Lists the errors of %ss, with a count and an example for each. Errors that differ only in
numbers, IDs and quoted text share a row, unless they come from different tasks or lines of code. To
select the %[1]ss of a row, pass its KIND to --kind, and its TAG to --tag.

With --all, --max or a filter, the command lists individual %[1]ss. Without --group, it covers
all groups.`, of.noun),
		Args:    noArguments,
		PreRunE: func(c *cobra.Command, _ []string) error { return cmp.Or(f.check(c), atLeastOne(c, "max", most)) },
		RunE: a.connects(func(ctx context.Context, c *client.Client, _ []string) error {
			q, err := a.deadQuery(&f)
			if err != nil {
				return err
			}
			groups, err := a.groupsIn(ctx, c, scope)
			if err != nil {
				return err
			}
			letters := func(group string) iter.Seq2[*summary.Job, error] { return of.list(c, ctx, group, q) }
			if all || f.narrowed || most > 0 {
				return a.listDead(of, scope, rowsOfGroups(scope, groups, letters), f.narrowed, most)
			}
			return a.listKinds(of, scope, groups, letters)
		}),
	}
	scope.addTo(c)
	f.addFilters(c, of)
	c.Flags().BoolVar(&all, "all", false, "list individual "+of.noun+"s instead of grouping them by error")
	c.Flags().IntVar(&most, "max", 0, "maximum number of "+of.noun+"s to list (default: all)")
	return c
}

// listDead prints dead letters or retrying jobs while they arrive from the broker, and then their count. It stops
// after most jobs, unless that is 0.
func (a *app) listDead(
	of *jobState, scope groupScope, letters iter.Seq2[inGroup[summary.Job], error], narrowed bool, most int,
) error {
	times := "DIED"
	if of == retryingJobs {
		times = "FAILED\tNEXT ATTEMPT"
	}
	toJSON := func(letter inGroup[summary.Job]) any {
		line := deadLineOf(&letter.row.DeadLetter)
		line.Group = letter.group
		if of == retryingJobs {
			line.DiedAt, line.FailedAt, line.NextInS = nil, line.DiedAt, timetext.Seconds(letter.row.NextIn)
		}
		return line
	}
	toRow := func(letter inGroup[summary.Job]) string {
		x := &letter.row
		when := shownMoment(x.DiedAt)
		if of == retryingJobs {
			when += "\t" + nextAttempts(x.NextIn, x.NextIn)
		}
		return fmt.Sprintf("%s%s\t%s\t%s\t%s\t%s\t%d\t%s", scope.column(letter.group), x.ID, when,
			x.Topic, cmp.Or(escaped(x.Tag), "-"), cmp.Or(escaped(x.Key), "-"), x.Attempts, errorOf(x.Error, x.End))
	}
	n, err := printWhileListing(a, letters, most, scope.column("GROUP")+"ID\t"+times+"\tTOPIC\tTAG\tKEY\tATTEMPTS\tERROR", toJSON, toRow)
	if err != nil {
		return err
	}
	if most > 0 && n == most {
		a.note("stopped after %s of %s (--max)", counted(n, of.noun), scope.words())
	} else if narrowed {
		a.note("%s", of.matching(uint64(n), scope.words()))
	} else {
		a.note("%s of %s", counted(n, of.noun), scope.words())
	}
	return nil
}

// errorOf formats the error text of an attempt, or how the attempt ended if there is no text.
func errorOf(text string, end client.AttemptEnd) string { return plaintext.Error(text, end) }

// kindLine is one kind of error of a group.
type kindLine struct {
	Group  string     `json:"group,omitempty"` // only in dlq list
	Kind   string     `json:"kind"`
	Tag    string     `json:"tag,omitempty"`
	AnyTag bool       `json:"any_tag,omitempty"` // the row has the jobs of many tags
	Count  uint64     `json:"count"`
	Oldest *time.Time `json:"oldest,omitempty"`
	Newest *time.Time `json:"newest,omitempty"`
	Error  string     `json:"error,omitempty"` // the newest error, as an example
	End    string     `json:"end"`

	// For retrying jobs, these are the times until the first and the last of their next attempts.
	FirstInS float64 `json:"first_in_s,omitempty"`
	LastInS  float64 `json:"last_in_s,omitempty"`
	next     string  // both times, formatted for a table
	task     string  // the tag, formatted for a table
}

func kindLineOf(k *summary.Kind) kindLine {
	return kindLine{
		Kind: string(k.Kind), Count: k.Count, Newest: utc(k.Newest), Error: k.Error, End: string(k.End),
		Tag: k.Tag, AnyTag: k.AnyTag, Oldest: utc(k.Oldest), task: cmp.Or(escaped(k.Task()), "-"),
		FirstInS: timetext.Seconds(k.FirstIn), LastInS: timetext.Seconds(k.LastIn), next: nextAttempts(k.FirstIn, k.LastIn),
	}
}

// maxErrorKinds is the maximum number of kinds of error that are counted separately per group.
const maxErrorKinds = 10_000

func (a *app) listKinds(
	of *jobState, scope groupScope, groups []string, letters func(group string) iter.Seq2[*summary.Job, error],
) error {
	rows := []kindLine{}
	var n, others uint64
	for _, group := range groups {
		kinds, count, err := summary.Kinds(letters(group), maxErrorKinds, nil)
		if scope.skips(err) {
			continue
		}
		if err != nil {
			return err
		}
		n, others = n+count, others+count
		for _, k := range kinds {
			row := kindLineOf(k)
			row.Group = group
			rows, others = append(rows, row), others-k.Count
		}
	}
	err := a.print(rows, func(w io.Writer) {
		if len(rows) == 0 {
			return
		}
		title := "NEWEST"
		if of == retryingJobs {
			title = "NEXT ATTEMPT"
		}
		fmt.Fprintln(w, scope.column("GROUP")+"KIND\tCOUNT\tOLDEST\t"+title+"\tTAG\tERROR")
		for _, r := range rows {
			oldest, when := "-", "-"
			if r.Oldest != nil {
				oldest = shownMoment(r.Oldest.Local())
			}
			if of == retryingJobs {
				when = r.next
			} else if r.Newest != nil {
				when = shownMoment(r.Newest.Local())
			}
			io.WriteString(w, scope.column(r.Group))
			fmt.Fprintf(w, "%s\t%d\t%s\t%s\t%s\t%s\n", r.Kind, r.Count, oldest, when, r.task, errorOf(r.Error, client.AttemptEnd(r.End)))
		}
	})
	if err != nil {
		return err
	}
	if others > 0 {
		a.note("%d more have errors of other kinds: --all lists them", others)
	}
	a.note("%s of %s", counted(n, of.noun), scope.words())
	return nil
}

// attemptTable prints a group's attempts at a message, the newest first, and the traceback of the last failure.
func attemptTable(w io.Writer, h *client.AttemptHistory) {
	if len(h.Checkpoint) > 0 {
		fmt.Fprintf(w, "checkpoint: %s\n", escaped(string(h.Checkpoint)))
	}
	if len(h.Attempts) > 0 {
		fmt.Fprintln(w, "ATTEMPT\tENDED\tRAN\tCONSUMER\tERROR")
	}
	for _, x := range h.Attempts {
		fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%s\n", x.Number, shownMoment(x.EndedAt), ranFor(x.Ran), cmp.Or(escaped(x.ConsumerID), "-"), errorOf(x.Error, x.End))
	}
	if h.Traceback != "" {
		fmt.Fprintln(w, "\ntraceback of the last failure")
		showIndented(w, h.Traceback)
	}
}

// showIndented writes the lines of an untrusted text, escaped and indented, so that none can pass for the command's own
// output.
func showIndented(w io.Writer, text string) {
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(strings.TrimSuffix(line, "\n"), "\r")
		fmt.Fprintf(w, "  %s\n", escaped(strings.ReplaceAll(line, "\t", "    ")))
	}
}

// ranFor formats the duration of an attempt for a table.
func ranFor(d time.Duration) string {
	switch {
	case d < time.Millisecond:
		return "<1ms"
	case d < time.Second:
		return d.Round(time.Millisecond).String()
	}
	return shownTime(d)
}

// shownDead is the JSON output of "dlq show": a dead letter with its attempts and its message.
type shownDead struct {
	deadLine
	History    []messagejson.Attempt `json:"history"`
	Checkpoint []byte                `json:"checkpoint_base64,omitempty"`
	Message    *storedLine           `json:"message"`
	Traceback  string                `json:"traceback,omitempty"` // of the last failure
}

func (a *app) dlqShow() *cobra.Command {
	var group string
	c := &cobra.Command{
		Use:   "show --group G ID",
		Short: "Show a dead letter and the outcome of each attempt",
		Args:  oneArgument("the ID of a message, as dlq list --all shows it"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			id, err := parseMessageName(args[0])
			if err != nil {
				return err
			}
			x, history, err := admin.ShowDead(ctx, c, group, id)
			if err != nil {
				return err
			}
			body, bodyErr := x.Message.Body()
			message := showMessage(x.Message, body)
			if bodyErr != nil { // the attempts are of use without the body
				message.Body = nil
			}
			line := shownDead{deadLineOf(x), messagejson.Attempts(history), history.Checkpoint, &message, history.Traceback}
			return cmp.Or(a.print(line, func(w io.Writer) { deadTable(w, x, history, body) }), bodyErr)
		}),
	}
	c.Flags().StringVar(&group, "group", "", "group that has the dead letter")
	c.MarkFlagRequired("group")
	return c
}

func deadTable(w io.Writer, x *client.DeadLetter, h *client.AttemptHistory, body []byte) {
	fmt.Fprintf(w, "message\t%s\ntopic\t%s, queue %d, offset %d\n", x.ID, x.Topic, x.Queue, x.Offset)
	fmt.Fprintf(w, "stored\t%s\ndied\t%s\n", shownMoment(x.BornAt), shownMoment(x.DiedAt))
	fmt.Fprintf(w, "attempts\t%d: %s, %s, %s\n", x.Attempts, counted(x.Failures, "failure"), countedAs(x.Expiries, "expiry", "expiries"), countedAs(x.SessionLosses, "session loss", "session losses"))
	fmt.Fprintf(w, "error\t%s\nkind\t%s\n", errorOf(x.Error, x.End), x.Kind)
	showKeys(w, x.Message)
	for _, p := range x.Message.Properties() {
		fmt.Fprintf(w, "property\t%s = %s\n", escaped(p.Name), escaped(p.Value))
	}
	fmt.Fprintln(w)
	attemptTable(w, h)
	fmt.Fprintln(w)
	if !utf8.Valid(body) {
		fmt.Fprintf(w, "The body is binary; -o json prints its %d bytes.\n", len(body))
		return
	}
	for line := range strings.Lines(string(body)) {
		fmt.Fprintln(w, escaped(strings.TrimSuffix(line, "\n")))
	}
}
