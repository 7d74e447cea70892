package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

func (a *app) delayCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "delay",
		Short: "List, recall and reschedule delayed messages",
		Args:  onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(a.delayStats(), a.delayList(), a.delayRecall(), a.delayReschedule())
	return c
}

func (a *app) delayStats() *cobra.Command {
	return &cobra.Command{
		Use:   "stats",
		Short: "Print the metrics of delayed messages",
		Long: `Prints the metrics of 'leasemq stats' whose names start with delay_. These matter most:

  delay_overdue_ms         how late the oldest message is that is due but still delayed
  delay_error_within_N_ms  number of messages that became ready within N ms of their due time
  delay_loops_live         1 while the loop that delivers delayed messages is healthy`,
		Args: noArguments,
		RunE: a.printsStats("delay_"),
	}
}

// delayedRow is one delayed message as "delay list" prints it.
type delayedRow struct {
	ID       string    `json:"id"` // for recall and reschedule
	Topic    string    `json:"topic"`
	Queue    int       `json:"queue"`
	Due      time.Time `json:"due"`
	Calendar bool      `json:"calendar"`
	BornAt   time.Time `json:"born_at"`
	Bytes    int       `json:"bytes"`
	Key      string    `json:"key,omitempty"`

	KeyBase64 []byte `json:"key_base64,omitempty"` // replaces Key if that is not UTF-8
	Tag       string `json:"tag,omitempty"`
	TagBase64 []byte `json:"tag_base64,omitempty"`

	UniqueKey       string `json:"unique_key,omitempty"`
	UniqueKeyBase64 []byte `json:"unique_key_base64,omitempty"`
}

func delayedRowOf(topic string, m *admin.DelayedInfo) delayedRow {
	r := delayedRow{ID: m.ID.String(), Topic: topic, Queue: m.Queue, Due: m.Due.UTC(), Calendar: m.Calendar, BornAt: m.BornAt.UTC(), Bytes: m.Bytes}
	r.Key, r.KeyBase64 = messagejson.Text(m.Key)
	r.Tag, r.TagBase64 = messagejson.Text(m.Tag)
	r.UniqueKey, r.UniqueKeyBase64 = messagejson.Text(m.UniqueKey)
	return r
}

// writeDelayedRows writes the table of "delay list". It has a column for unique keys only if a message has one.
func writeDelayedRows(w io.Writer, rows []delayedRow) {
	hasUniqueKeys := slices.ContainsFunc(rows, func(r delayedRow) bool { return r.UniqueKey != "" || r.UniqueKeyBase64 != nil })
	fmt.Fprint(w, "ID\tDUE\tIN\tQUEUE\tBYTES\tTAG\tKEY")
	if hasUniqueKeys {
		fmt.Fprint(w, "\tUNIQUE KEY")
	}
	fmt.Fprintln(w)
	for _, r := range rows {
		key := escaped(r.Key + string(r.KeyBase64))
		if hasUniqueKeys {
			key = cmp.Or(key, "-") + "\t" + cmp.Or(escaped(r.UniqueKey+string(r.UniqueKeyBase64)), "-")
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\t%s\t%s\n", r.ID, r.Due.Format(time.RFC3339Nano), time.Until(r.Due).Round(time.Second), r.Queue, r.Bytes,
			cmp.Or(escaped(r.Tag+string(r.TagBase64)), "-"), key)
	}
}

func (a *app) delayList() *cobra.Command {
	var topic string
	var from time.Time
	var most int
	var match delayedMatch
	c := &cobra.Command{
		Use:     "list --topic T",
		Aliases: []string{"ls"},
		Short:   "List delayed messages, earliest due time first",
		Args:    noArguments,
		PreRunE: func(c *cobra.Command, _ []string) error { return checkNotEmpty(c, "tag", "order-key") },
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			if most < 1 {
				return usageError{errors.New("--max must be at least 1")}
			}
			pending, err := admin.CountDelayed(ctx, c, topic)
			if err != nil {
				return err
			}
			rows := []delayedRow{}
			query := admin.DelayedQuery{From: from, Tag: match.tag, OrderKey: match.orderKey, Max: most}
			for x, err := range admin.ListDelayed(ctx, c, topic, query) {
				if err != nil {
					return err
				}
				rows = append(rows, delayedRowOf(topic, x))
			}
			if err = a.print(rows, func(w io.Writer) { writeDelayedRows(w, rows) }); err == nil {
				a.note("%d of %s of %s", len(rows), counted(max(pending, uint64(len(rows))), "delayed message"), topic)
			}
			return err
		}),
	}
	c.Flags().StringVar(&topic, "topic", "", "topic of the messages")
	c.Flags().Func("from", "show only messages due at or after this `TIME`: "+momentHelp, func(s string) (err error) {
		if s != "" {
			from, err = parseMoment(s, time.Now())
		}
		return err
	})
	c.Flags().IntVar(&most, "max", 100, "maximum number of messages to show")
	match.addFlags(c)
	c.MarkFlagRequired("topic")
	return c
}

// recalledRow is the result of "delay recall" for one message.
type recalledRow struct {
	ID     string     `json:"id"`
	Done   string     `json:"done"` // recalled, delivered, not pending, not found, failed
	At     *time.Time `json:"at,omitempty"`
	Queue  *int       `json:"queue,omitempty"`
	Offset *uint64    `json:"offset,omitempty"`
	Error  string     `json:"error,omitempty"`
}

func (a *app) delayRecall() *cobra.Command {
	var f handleFlags
	var match delayedMatch
	byID := a.asks(func(ctx context.Context, c *client.Client, args []string) error {
		return a.runRecall(ctx, c, f.topic, args)
	})
	matching := a.connects(func(ctx context.Context, c *client.Client, _ []string) error {
		return a.recallMatching(ctx, c, match, &f)
	})
	c := &cobra.Command{
		Use:   "recall --topic T {ID... | --tag X | --order-key K}",
		Short: "Recall delayed messages, so that they are never delivered",
		Long: `Recalls delayed messages by the IDs that 'leasemq send --delay' and 'leasemq delay list' print. For
each message the command prints "recalled", or the time, queue and offset of its delivery if it was
too late. The exit code is 1 if any message was not recalled.

With --tag or --order-key, the command recalls all matching messages of the topic and prints their
number. At a terminal, it asks for confirmation. Messages that have become ready meanwhile are only
counted; cancel them with 'leasemq message cancel'.`,
		Args: func(c *cobra.Command, args []string) error {
			switch err := checkNotEmpty(c, "tag", "order-key"); {
			case err != nil:
				return err
			case (match == delayedMatch{}) == (len(args) == 0):
				return usageError{errors.New("name the messages either by their IDs, or by --tag or --order-key")}
			case len(args) > 0 && (f.options.DryRun || f.yes):
				return usageError{errors.New("--dry-run and --yes need --tag or --order-key")}
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				return byID(c, args)
			}
			return matching(c, args)
		},
	}
	c.Flags().StringVar(&f.topic, "topic", "", "topic of the messages")
	c.MarkFlagRequired("topic")
	match.addFlags(c)
	c.Flags().BoolVar(&f.options.DryRun, "dry-run", false, "only print how many delayed messages match")
	c.Flags().BoolVarP(&f.yes, "yes", "y", false, "do not ask for confirmation")
	return c
}

func (a *app) runRecall(ctx context.Context, c *client.Client, topic string, args []string) error {
	ids := make([]client.DelayedID, len(args))
	for i, arg := range args {
		var err error
		if ids[i], err = client.ParseDelayedID(arg); err != nil {
			return usageError{err}
		}
	}
	errs, err := clienthook.Of(c).Recall(ctx, topic, ids...)
	if err != nil {
		return err
	}
	rows, missed := make([]recalledRow, len(ids)), 0
	for i, id := range ids {
		rows[i] = recalled(id, errs[i])
		if errs[i] != nil {
			missed++
		}
	}
	err = a.print(rows, func(w io.Writer) {
		for i, r := range rows {
			what := r.Done
			if errs[i] != nil {
				what = inWords(errs[i])
			}
			fmt.Fprintf(w, "%s\t%s\n", r.ID, what)
		}
	})
	if err == nil && missed > 0 {
		return fmt.Errorf("%d of %s not recalled", missed, countedAs(len(rows), "message was", "messages were"))
	}
	return err
}

func recalled(id client.DelayedID, err error) recalledRow {
	r := recalledRow{ID: id.String(), Done: "recalled"}
	delivered, late := errors.AsType[*client.DeliveredError](err)
	switch {
	case err == nil:
	case late:
		at := delivered.At.UTC()
		r.Done, r.At, r.Queue, r.Offset = "delivered", &at, &delivered.Queue, &delivered.Offset
	case errors.Is(err, client.ErrNotPending):
		r.Done = "not pending"
	case errors.Is(err, client.ErrHandleNotFound):
		r.Done = "not found"
	default:
		r.Done, r.Error = "failed", err.Error()
	}
	return r
}

func (a *app) delayReschedule() *cobra.Command {
	var topic string
	var f delayFlags
	c := &cobra.Command{
		Use:   "reschedule --topic T ID (--delay D | --at TIME)",
		Short: "Change the due time of a delayed message",
		Long: `Changes the due time of a delayed message and prints its new ID. The old ID is no longer valid.
A time that is more than a minute in the past is refused. --delay 0 delivers the message at once.`,
		Args: oneArgument("the ID of a delayed message, as delay list shows it"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			id, err := client.ParseDelayedID(args[0])
			if err != nil {
				return usageError{err}
			}
			var m client.Message
			f.applyTo(&m)
			r, err := c.Reschedule(ctx, topic, id, m.Delay, m.DeliverAt)
			if err != nil {
				return err
			}
			return a.print(map[string]string{"id": r.ID.String(), "due": r.Due.UTC().Format(time.RFC3339Nano)}, func(w io.Writer) {
				fmt.Fprintf(w, "%s\t%s\n", r.ID, r.Due.UTC().Format(time.RFC3339Nano))
			})
		}),
	}
	c.Flags().StringVar(&topic, "topic", "", "topic of the message")
	f.addDelay(c, "new delay, counted from now")
	f.addAt(c, errors.New("that is in the past. To deliver the message at once, use --delay 0"))
	c.MarkFlagRequired("topic")
	c.MarkFlagsMutuallyExclusive("delay", "at")
	c.MarkFlagsOneRequired("delay", "at")
	return c
}

// delayedMatch selects delayed messages by tag and order key. The zero value selects all.
type delayedMatch struct{ tag, orderKey string }

func (m *delayedMatch) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&m.tag, "tag", "", "select the messages with this tag")
	c.Flags().StringVar(&m.orderKey, "order-key", "", "select the messages with this order key")
}

// checkNotEmpty returns an error if one of the named flags has an empty value. An unset shell variable must not widen a
// selection.
func checkNotEmpty(c *cobra.Command, names ...string) error {
	for _, name := range names {
		if flag := c.Flags().Lookup(name); flag.Changed && flag.Value.String() == "" {
			return usageError{fmt.Errorf("--%s needs a value", name)}
		}
	}
	return nil
}

// flags returns the flags that select the same messages, quoted for a shell.
func (m delayedMatch) flags() (text string) {
	if m.tag != "" {
		text += " --tag " + shellWord(m.tag)
	}
	if m.orderKey != "" {
		text += " --order-key " + shellWord(m.orderKey)
	}
	return text
}

var plainWordPattern = regexp.MustCompile(`^[\w.:/@+-]+$`)

func shellWord(s string) string {
	if plainWordPattern.MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(escaped(s), "'", `'\''`) + "'"
}

// listDelayed lists the matching messages of a topic. --timeout applies to each page.
func (a *app) listDelayed(ctx context.Context, c *client.Client, topic string, m delayedMatch) iter.Seq2[*admin.DelayedInfo, error] {
	return admin.ListDelayed(ctx, c, topic, admin.DelayedQuery{Tag: m.tag, OrderKey: m.orderKey, AnswerWithin: a.timeout})
}

func (a *app) countDelayed(ctx context.Context, c *client.Client, topic string, m delayedMatch) (n uint64, err error) {
	for _, err := range a.listDelayed(ctx, c, topic, m) {
		if err != nil {
			return n, err
		}
		n++
	}
	return n, nil
}

// noteDelayed says which matching messages of a group's topics are still delayed, and how to recall them.
func (a *app) noteDelayed(ctx context.Context, c *client.Client, f client.BacklogFilter, m delayedMatch) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	rows, err := c.Backlog(ctx, f)
	if err != nil {
		a.note("delayed messages are not cancelled: see leasemq delay recall --help")
	}
	for _, row := range rows {
		if row.Delayed == 0 {
			continue
		}
		recall := "leasemq delay recall --topic " + shellWord(row.Topic)
		switch n, err := a.countDelayed(ctx, c, row.Topic, m); {
		case err != nil:
			a.note("%s has %s, which are not cancelled; to recall those that match for all groups, run: %s%s",
				row.Topic, counted(row.Delayed, "delayed message"), recall, m.flags())
		case n > 0:
			a.note("not cancelled: %s of %s; to recall for all groups, run: %s%s",
				counted(n, "matching delayed message"), row.Topic, recall, m.flags())
		}
	}
}

var delayedMessages = &jobState{noun: "delayed message"}

// recallMatching recalls the delayed messages of a topic that match when it counts them.
func (a *app) recallMatching(ctx context.Context, c *client.Client, m delayedMatch, f *handleFlags) (err error) {
	var result handledLine
	var ids []client.DelayedID
	for x, err := range a.listDelayed(ctx, c, f.topic, m) {
		if err != nil {
			return err
		}
		ids = append(ids, x.ID)
	}
	result.Matched = uint64(len(ids))
	matching := delayedMessages.matching(result.Matched, f.topic)
	if f.options.DryRun || result.Matched == 0 {
		return a.print(result, func(w io.Writer) { fmt.Fprintln(w, matching) })
	}
	if a.note("%s", matching); !f.yes && isTerminal(a.stdin) && isTerminal(a.stderr) {
		if err := a.confirm(ctx, "No group will get them. Recall them"); err != nil {
			return err
		}
	}
	for page := range slices.Chunk(ids, protocol.MaxListDelayed) {
		if err = a.recallPage(ctx, c, f.topic, page, &result); err != nil {
			break
		}
	}
	if err == nil {
		result.Gone = result.Matched - result.Done
	} else {
		a.note("run the same command again to process the rest")
	}
	return errors.Join(err, a.print(result, func(w io.Writer) {
		fmt.Fprintf(w, "recalled %d of %s of %s", result.Done, counted(result.Matched, delayedMessages.noun), f.topic)
		if result.Gone > 0 {
			fmt.Fprintf(w, "; %d were no longer delayed", result.Gone)
		}
		fmt.Fprintln(w)
	}))
}

// recallPage recalls the listed messages, and counts those that were still delayed.
func (a *app) recallPage(ctx context.Context, c *client.Client, topic string, ids []client.DelayedID, result *handledLine) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	errs, failure := clienthook.Of(c).Recall(ctx, topic, ids...)
	for _, err := range errs {
		if err == nil {
			result.Done++
		} else if !errors.Is(err, client.ErrAlreadyDelivered) && !errors.Is(err, client.ErrNotPending) {
			failure = err
		}
	}
	return failure
}
