package main

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/plaintext"
	"github.com/leasemq/leasemq/internal/summary"
)

// deadLine is a dead letter as JSON.
type deadLine struct {
	ID            string     `json:"id"`
	Topic         string     `json:"topic"`
	Queue         int        `json:"queue"`
	Offset        uint64     `json:"offset"`
	Key           string     `json:"key,omitempty"`
	KeyBase64     []byte     `json:"key_base64,omitempty"` // of a key that is no UTF-8
	BornAt        time.Time  `json:"born_at"`
	DiedAt        *time.Time `json:"died_at,omitempty"`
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
	line.Key, line.KeyBase64 = shownText(x.Key)
	return line
}

// utc is t for JSON; nil: it is not known.
func utc(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	t = t.UTC()
	return &t
}

func (a *app) dlqList() *cobra.Command {
	var f deadFlags
	var all bool
	c := &cobra.Command{
		Use:     "list --group G",
		Aliases: []string{"ls"},
		Short:   "List the errors of a group's dead letters, or the dead letters",
		Long: `Lists what went wrong: one row for all errors that differ in numbers, ids and quoted parts only, with how many dead letters have it
and an example. With --all, or with a filter, it lists the dead letters. --kind takes what KIND shows.`,
		Args:    noArguments,
		PreRunE: func(c *cobra.Command, _ []string) error { return f.check(c) },
		RunE: a.connects(func(ctx context.Context, c *client.Client, _ []string) error {
			q, err := a.deadQuery(&f)
			if err != nil {
				return err
			}
			if all || f.narrowed {
				return a.listDead(ctx, c, &f, q)
			}
			return a.listKinds(ctx, c, f.group, q)
		}),
	}
	f.add(c)
	c.Flags().BoolVar(&all, "all", false, "list the dead letters, not their errors")
	return c
}

// mostRows is how many rows of a table are gathered, so that its columns are aligned, before they are written.
const mostRows = 1000

// listDead prints dead letters as they come.
func (a *app) listDead(ctx context.Context, c *client.Client, f *deadFlags, q client.DeadQuery) error {
	out := bufio.NewWriter(a.stdout)
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	n := 0
	for x, err := range c.DeadLetters(ctx, f.group, q) {
		if err != nil {
			table.Flush()
			out.Flush()
			return err
		}
		switch {
		case a.json():
			io.WriteString(out, []string{"[", ","}[min(n, 1)])
			err = jsonTo(out, deadLineOf(x))
		default:
			if n == 0 {
				fmt.Fprintln(table, "ID\tDIED\tTOPIC\tKEY\tATTEMPTS\tERROR")
			}
			_, err = fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%d\t%s\n", x.ID, shownMoment(x.DiedAt), x.Topic, cmp.Or(escaped(x.Key), "-"), x.Attempts, errorOf(x.Error, x.End))
		}
		if n++; err == nil && n%mostRows == 0 {
			err = table.Flush()
		}
		if err != nil {
			return err
		}
	}
	if a.json() {
		io.WriteString(out, []string{"[]\n", "]\n"}[min(n, 1)])
	}
	table.Flush()
	if err := out.Flush(); err != nil {
		return err
	}
	if f.narrowed {
		a.note("%s", matching(uint64(n), f.group))
	} else {
		a.note("%s of %s", deadLetters(uint64(n)), f.group)
	}
	return nil
}

// matching says that n dead letters are as they were asked for.
func matching(n uint64, group string) string {
	if n == 1 {
		return fmt.Sprintf("1 dead letter of %s matches", group)
	}
	return fmt.Sprintf("%d dead letters of %s match", n, group)
}

// errorOf is the error of an attempt, or how it ended where there was no text.
func errorOf(text string, end client.AttemptEnd) string { return plaintext.Error(text, end) }

func deadLetters(n uint64) string {
	if n == 1 {
		return "1 dead letter"
	}
	return fmt.Sprintf("%d dead letters", n)
}

// kindLine is one kind of error of a group.
type kindLine struct {
	Kind   string     `json:"kind"`
	Count  uint64     `json:"count"`
	Newest *time.Time `json:"newest,omitempty"`
	Error  string     `json:"error,omitempty"` // an example: the newest
	End    string     `json:"end"`
}

func kindLineOf(k *summary.Kind) kindLine {
	return kindLine{string(k.Kind), k.Count, utc(k.Newest), k.Error, string(k.End)}
}

// mostKinds is how many kinds of errors are told apart.
const mostKinds = 10_000

func (a *app) listKinds(ctx context.Context, c *client.Client, group string, q client.DeadQuery) error {
	kinds, n, err := summary.Kinds(c.DeadLetters(ctx, group, q), mostKinds, nil)
	if err != nil {
		return err
	}
	rows, others := make([]kindLine, len(kinds)), n
	for i, k := range kinds {
		rows[i], others = kindLineOf(k), others-k.Count
	}
	err = a.print(rows, func(w io.Writer) {
		if len(rows) == 0 {
			return
		}
		fmt.Fprintln(w, "KIND\tCOUNT\tNEWEST\tERROR")
		for _, r := range rows {
			newest := "-"
			if r.Newest != nil {
				newest = shownMoment(r.Newest.Local())
			}
			fmt.Fprintf(w, "%s\t%d\t%s\t%s\n", r.Kind, r.Count, newest, errorOf(r.Error, client.AttemptEnd(r.End)))
		}
	})
	if err != nil {
		return err
	}
	if others > 0 {
		a.note("%d more have errors of other kinds: --all lists them", others)
	}
	a.note("%s of %s", deadLetters(n), group)
	return nil
}
