package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// delayFlags say when a message becomes visible, and for how long it is invisible to others then.
type delayFlags struct {
	delay       time.Duration
	at          time.Time
	level       int
	startWithin time.Duration
	invisible   time.Duration
}

const atHelp = "`TIME` at which they become visible: " + momentHelp

// longPast is how old a time must be for a word about it: a script may have taken it a moment ago.
const longPast = time.Minute

func (f *delayFlags) add(c *cobra.Command) {
	flags := c.Flags()
	f.addDelay(c, "time after which they become visible")
	f.addAt(c)
	flags.Func("delay-level", "`LEVEL` of the time after which they become visible: 1 to 18 for 1s 5s 10s 30s 1m 2m ... 10m 20m 30m 1h 2h", func(s string) (err error) {
		if f.level, err = strconv.Atoi(s); err != nil || f.level < 1 || f.level > client.DelayLevels {
			err = fmt.Errorf("1 to %d are legal", client.DelayLevels)
		}
		return err
	})
	flags.Var((*duration)(&f.startWithin), "start-within", "`TIME` for which they are worth starting: a group that has not begun by then has a dead letter")
	c.Flags().Lookup("start-within").DefValue = ""
	flags.Var((*duration)(&f.invisible), "invisible", "`TIME` that their leases last, at most what each group allows: how long the job takes, with a margin (default: each group's)")
	c.Flags().Lookup("invisible").DefValue = ""
	c.MarkFlagsMutuallyExclusive("delay", "at", "delay-level")
}

var errTooFar = errors.New("that is more than 365 days ahead")

func (f *delayFlags) addDelay(c *cobra.Command, usage string) {
	c.Flags().Var((*delayTime)(&f.delay), "delay", usage)
	c.Flags().Lookup("delay").DefValue = ""
}

// delayTime is a duration that a message may be delayed for.
type delayTime duration

func (d *delayTime) Type() string   { return (*duration)(d).Type() }
func (d *delayTime) String() string { return (*duration)(d).String() }

func (d *delayTime) Set(s string) error {
	err := (*duration)(d).Set(s)
	if err == nil && time.Duration(*d) > client.MaxDelay {
		err = errTooFar
	}
	return err
}

// addAt adds a flag that must be a time when it is there: with an empty one, of a variable that a script has not set, messages would be visible at once.
func (f *delayFlags) addAt(c *cobra.Command) {
	c.Flags().Func("at", atHelp, func(s string) (err error) {
		now := time.Now()
		if f.at, err = parseMoment(s, now); err != nil {
			return err
		}
		if f.at.Sub(now) > client.MaxDelay {
			return errTooFar
		}
		understood := f.at.In(now.Location()).Format(time.RFC3339)
		if now.Sub(f.at) > longPast {
			fmt.Fprintf(c.ErrOrStderr(), "leasemq: --at %s is %s, which is past: visible at once\n", s, understood)
		} else if !strings.Contains(s, "-") && strings.Contains(s, ":") { // no day was named
			fmt.Fprintf(c.ErrOrStderr(), "leasemq: --at %s is %s\n", s, understood)
		}
		return nil
	})
}

// of sets what m says of it, where the flags name something.
func (f *delayFlags) of(m *client.Message) {
	if m.Delay == 0 && m.DelayLevel == 0 && m.DeliverAt.IsZero() { // else the input does
		m.Delay, m.DelayLevel, m.DeliverAt = f.delay, f.level, f.at
	}
	m.StartWithin = f.startWithin
	if m.Invisible == 0 {
		m.Invisible = f.invisible
	}
}

func (a *app) delayCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "delay",
		Short: "Look at, take back and move messages that are not visible yet",
		Args:  onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(a.delayStats(), a.delayList(), a.delayRecall(), a.delayReschedule())
	return c
}

func (a *app) delayStats() *cobra.Command {
	return &cobra.Command{
		Use:   "stats",
		Short: "Print what the broker counts of delayed messages",
		Long: `Prints the broker's figures of delayed messages, those of stats that begin with delay_.

delay_overdue_ms is how late the oldest message is that should be visible and is not; delay_error_within_N_ms counts the delivered ones that
became visible within so many milliseconds of their time; delay_loops_live is 1 while the loop that delivers is well.`,
		Args: noArguments,
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			stats, err := c.Stats(ctx)
			if err != nil {
				return err
			}
			return a.print(figures(stats, "delay_"), func(w io.Writer) { printFigures(w, stats, "delay_") })
		}),
	}
}

// delayedRow is one pending message as delay list prints it.
type delayedRow struct {
	ID       string    `json:"id"` // for recall and reschedule
	Topic    string    `json:"topic"`
	Queue    int       `json:"queue"`
	Due      time.Time `json:"due"`
	Calendar bool      `json:"calendar"`
	BornAt   time.Time `json:"born_at"`
	Bytes    int       `json:"bytes"`
	Key      string    `json:"key,omitempty"`

	KeyBase64 []byte `json:"key_base64,omitempty"` // of a key that is no UTF-8
}

func (a *app) delayList() *cobra.Command {
	var topic string
	var from time.Time
	var most int
	c := &cobra.Command{
		Use:     "list --topic T",
		Aliases: []string{"ls"},
		Short:   "List messages that are not visible yet, the first due first",
		Args:    noArguments,
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			pages, rows := c.DelayedPages(topic, from), []delayedRow{}
			for {
				list, err := pages.Next(ctx, min(most-len(rows), protocol.MaxListDelayed))
				if err != nil {
					return err
				}
				for _, m := range list {
					key, bytes := shownText(m.Key)
					rows = append(rows, delayedRow{m.ID.String(), topic, m.Queue, m.Due.UTC(), m.Calendar, m.BornAt.UTC(), m.Bytes, key, bytes})
				}
				if len(list) == 0 || len(rows) >= most {
					break
				}
			}
			err := a.print(rows, func(w io.Writer) {
				fmt.Fprintln(w, "ID\tDUE\tIN\tQUEUE\tBYTES\tKEY")
				for _, r := range rows {
					fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\t%s\n", r.ID, r.Due.Format(time.RFC3339Nano), time.Until(r.Due).Round(time.Second), r.Queue, r.Bytes, r.Key+string(r.KeyBase64))
				}
			})
			if err == nil {
				a.note("%d of %s of %s", len(rows), counted(pages.Pending, "pending message"), topic)
			}
			return err
		}),
	}
	c.Flags().StringVar(&topic, "topic", "", "topic of the messages")
	c.Flags().Func("from", "due at that `TIME` or later: "+momentHelp, func(s string) (err error) {
		if s != "" {
			from, err = parseMoment(s, time.Now())
		}
		return err
	})
	c.Flags().IntVar(&most, "max", 100, "messages at most")
	c.MarkFlagRequired("topic")
	return c
}

// recalledRow is what became of one message of delay recall.
type recalledRow struct {
	ID     string     `json:"id"`
	Done   string     `json:"done"` // recalled, delivered, not pending, not found, failed
	At     *time.Time `json:"at,omitempty"`
	Queue  *int       `json:"queue,omitempty"`
	Offset *uint64    `json:"offset,omitempty"`
	Error  string     `json:"error,omitempty"`
}

func (a *app) delayRecall() *cobra.Command {
	var topic string
	c := &cobra.Command{
		Use:   "recall --topic T ID...",
		Short: "Take back messages that are not visible yet",
		Long: `Takes back the messages that send --delay and delay list have named. For each it prints what became of it: recalled; or delivered, with time, queue and
offset, when it was too late. The exit code is 1 if one was not recalled.`,
		Args: cobra.MinimumNArgs(1),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			return a.runRecall(ctx, c, topic, args)
		}),
	}
	c.Flags().StringVar(&topic, "topic", "", "topic of the messages")
	c.MarkFlagRequired("topic")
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
	errs, err := c.Recall(ctx, topic, ids...)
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
		Short: "Have a message become visible at another time",
		Long:  "Has a message that is not visible yet become visible at another time, and prints its new name: the old one is void.",
		Args:  oneArgument("the name of a message, as delay list shows it"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			id, err := client.ParseDelayedID(args[0])
			if err != nil {
				return usageError{err}
			}
			var m client.Message
			f.of(&m)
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
	f.addDelay(c, "time from now after which it becomes visible")
	f.addAt(c)
	c.MarkFlagRequired("topic")
	c.MarkFlagsMutuallyExclusive("delay", "at")
	c.MarkFlagsOneRequired("delay", "at")
	return c
}
