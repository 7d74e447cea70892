package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/admin/inspect"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/mmaplog"
)

func (a *app) logCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "log",
		Short: "Inspect, verify and repair the files of a broker",
		Long: `These commands work directly on the files of a data directory. They do not connect to a broker.

  leasemq log verify  checks the files, for example when a broker does not start
  leasemq log dump    prints the records of the log, or the history of one message
  leasemq log repair  cuts off damage that keeps a broker from starting, if you have no backup

dump and verify change nothing, and are safe while the broker runs. repair refuses to run beside a
broker. It moves files aside and never deletes them.`,
		Args: onlyCommands,
		RunE: needsSubcommand,
	}
	c.AddCommand(a.logDump(), a.logVerify(), a.logRepair())
	return c
}

func (a *app) dataFlag(c *cobra.Command, data *string) {
	c.Flags().StringVar(data, "data", "leasemq-data", "`DIR` with the broker's data")
	a.dataFromConfig(c, data)
}

// inspectionError turns a failure to read a data directory into a usage error, so that the exit code is 2. Exit code 1
// is for damage that was found.
func inspectionError(data string, err error) error {
	if err == nil || errors.Is(err, context.Canceled) {
		return err
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%s is not a data directory of a broker: %w", data, err)
	}
	return usageError{err}
}

// dumpFlags are the filters of log dump as they were given.
type dumpFlags struct {
	data         string
	from, to     uint64
	types        []string
	topic        string
	queue        int
	offset       string
	id           string
	uniqueKey    string
	key          string
	group        string
	session      uint64
	since, until string
	limit        int
	body, aside  bool
}

func (a *app) logDump() *cobra.Command {
	var f dumpFlags
	c := &cobra.Command{
		Use:   "dump",
		Short: "Print the records of the log",
		Long: `Prints the records of the log in order, one per line. With -o json, each line is a JSON object.

A record is printed if it matches all filters. --topic, --queue and --offset also match the records
of a message's leases and acks, so together they print the history of one message. --id, --key and
--unique-key match messages and their copies.

A block has a line for each of its messages, of type MESSAGE or COPY. --type BLOCK and --type
BLOCK_COPY select only those lines.

  SIZE    bytes that the record takes on disk, or a message's share of its block
  BORN    when the message was first stored
  STORED  when the record was written, by the broker's clock; this is later than BORN for a message
          that was copied forward before an old log file was deleted
  DETAIL  times in this column are milliseconds of the lease clock

Topics and groups are shown by name if the log or the newest snapshot contains the name, and
otherwise as #id.

The command reads to the end of the log, or to the first damage. In that case, standard error says
where the damage is and how many good records follow it. While a broker runs, the output ends at a
position that the log reached during the command.

With --aside, the command also prints every intact record in the files that recovery or 'leasemq log
repair' moved aside, except for records that are still in the log.`,
		Example: `  leasemq log dump --topic orders --queue 3 --offset 17
  leasemq log dump --type TOPIC,GROUP -o json
  leasemq log dump --since 10m --type SESSION_START,SESSION_END
  leasemq log dump --id 6a1b2c3d-0000000000001040 --body`,
		Args: noArguments,
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		filter, err := f.filter(c.Flags(), time.Now())
		if err != nil {
			return usageError{err}
		}
		return a.does(func(ctx context.Context, _ []string) error { return a.dump(ctx, f.data, filter) })(c, args)
	}
	flags := c.Flags()
	a.dataFlag(c, &f.data)
	flags.Uint64Var(&f.from, "from", 0, "show records at or after log position `POS`")
	flags.Uint64Var(&f.to, "to", 0, "show records before log position `POS`")
	flags.StringSliceVar(&f.types, "type", nil, "show records of these types: `NAME[,NAME]`")
	flags.StringVar(&f.topic, "topic", "", "show records about the topic with this `NAME` or #id")
	flags.IntVar(&f.queue, "queue", 0, "show records about queue `N`")
	flags.StringVar(&f.offset, "offset", "", "show records about offset `N`, or about the range N-M")
	flags.StringVar(&f.id, "id", "", "show the message with this `MESSAGE-ID`")
	flags.StringVar(&f.uniqueKey, "unique-key", "", "show messages with this unique `KEY`")
	flags.StringVar(&f.key, "key", "", "show messages with this `KEY`")
	flags.StringVar(&f.group, "group", "", "show records about the group with this `NAME` or #id")
	flags.Uint64Var(&f.session, "session", 0, "show records about the session with this `ID`")
	flags.StringVar(&f.since, "since", "",
		"show records stored at or after this `TIME`: 2026-01-31T15:04:05Z; 2026-01-31 15:04 or 15:04 (the last "+
			"one) in local time; or 90m (ago)")
	flags.StringVar(&f.until, "until", "", "show records stored before this `TIME`")
	flags.IntVar(&f.limit, "limit", 0, "maximum number of records to show")
	flags.BoolVar(&f.body, "body", false, "print the bodies of messages, decompressed")
	flags.BoolVar(&f.aside, "aside", false, "also print the records in files that were moved aside")
	return c
}

// filter converts the flags to a filter. Relative times count back from now.
func (f *dumpFlags) filter(given *pflag.FlagSet, now time.Time) (*inspect.Filter, error) {
	out := &inspect.Filter{
		From: f.from, To: f.to, Topic: f.topic, UniqueKey: f.uniqueKey, Key: f.key, Group: f.group, Session: f.session,
		Limit: f.limit, Body: f.body, Aside: f.aside,
	}
	for _, name := range f.types {
		t, err := inspect.ParseType(strings.TrimSpace(name))
		if err != nil {
			return nil, fmt.Errorf("--type: %w", err)
		}
		out.Types = append(out.Types, t)
	}
	if given.Changed("queue") {
		if f.queue < 0 || f.queue > math.MaxUint16 {
			return nil, fmt.Errorf("--queue %d: there is no such queue", f.queue)
		}
		out.Queue = new(uint16(f.queue))
	}
	var err error
	if f.offset != "" {
		if out.Offsets, err = parseOffsets(f.offset); err != nil {
			return nil, fmt.Errorf("--offset: %w", err)
		}
	}
	if f.id != "" {
		if out.ID, err = parseMessageID(f.id); err != nil {
			return nil, fmt.Errorf("--id: %w", err)
		}
	}
	if out.Since, err = parseTime(f.since, now); err != nil {
		return nil, fmt.Errorf("--since: %w", err)
	}
	if out.Until, err = parseTime(f.until, now); err != nil {
		return nil, fmt.Errorf("--until: %w", err)
	}
	if f.limit < 0 {
		return nil, fmt.Errorf("--limit %d is negative", f.limit)
	}
	return out, nil
}

func parseOffsets(s string) (*inspect.OffsetRange, error) {
	first, last, isRange := strings.Cut(s, "-")
	if !isRange {
		last = first
	}
	from, err := strconv.ParseUint(first, 10, 64)
	to, err2 := strconv.ParseUint(last, 10, 64)
	if err != nil || err2 != nil || to < from {
		return nil, fmt.Errorf("%q is neither an offset nor a range of them like 5-9", s)
	}
	return &inspect.OffsetRange{From: from, To: to}, nil
}

func parseMessageID(s string) (*codec.MessageID, error) {
	left, right, ok := strings.Cut(s, "-")
	epoch, err := strconv.ParseUint(left, 16, 32)
	position, err2 := strconv.ParseUint(right, 16, 64)
	if !ok || err != nil || err2 != nil {
		return nil, fmt.Errorf("%q is not a message ID; an ID looks like 6a1b2c3d-0000000000001040", s)
	}
	id := codec.NewMessageID(uint32(epoch), position)
	return &id, nil
}

func parseTime(s string, now time.Time) (time.Time, error) {
	if s == "" {
		return time.Time{}, nil
	}
	if s == "0" { // a duration of zero, not a Unix time
		return now, nil
	}
	t, err := parsePastMoment(s, now)
	if err != nil {
		return time.Time{}, fmt.Errorf("%q is neither how long ago, like 90m, nor a time like 2026-01-31T15:04:05Z, 2026-01-31 15:04 or 15:04", s)
	}
	return t, nil
}

// alignedLines is how many lines of a dump are aligned together. Aligning all lines would buffer the whole dump.
const alignedLines = 200

const lineTime = "2006-01-02T15:04:05.000Z"

func (a *app) dump(ctx context.Context, data string, f *inspect.Filter) error {
	out := bufio.NewWriterSize(a.stdout, 64<<10)
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	flush := func() error {
		if err := w.Flush(); err != nil {
			return err
		}
		return out.Flush()
	}
	lines, file := 0, ""
	tail, ended, err := inspect.Dump(ctx, data, f, func(l *inspect.Line) error {
		if a.json() {
			return jsonTo(out, l)
		}
		if lines == 0 {
			fmt.Fprintln(w, "POSITION\tSIZE\tTYPE\tEPOCH\tTOPIC\tQUEUE\tOFFSET\tID\tUNIQUE-KEY\tBORN\tSTORED\tDETAIL")
		}
		if l.File != file {
			file = l.File
			fmt.Fprintf(w, "# %s\n", file)
		}
		writeLine(w, l)
		if lines++; lines%alignedLines == 0 {
			return flush()
		}
		return nil
	})
	if flushErr := flush(); err == nil && flushErr != nil {
		return flushErr
	}
	if err != nil {
		return inspectionError(data, err)
	}
	if ended && tail.Damage != nil {
		d := tail.Damage
		a.note("leasemq: the log is damaged in %s at byte %d (position %d): %s. %s behind; see 'leasemq log verify'",
			d.File, d.Offset, d.Position, d.What, countedAs(tail.BehindRecords, "good record lies", "good records lie"))
	}
	return nil
}

func writeLine(w io.Writer, l *inspect.Line) {
	or := func(s string) string { return cmp.Or(s, "-") }
	queue, offset, born := "-", "-", "-"
	if l.Queue != nil {
		queue = fmt.Sprint(*l.Queue)
	}
	if l.Offset != nil {
		offset = fmt.Sprint(*l.Offset)
	}
	if l.Born != nil {
		born = l.Born.Format(lineTime)
	}
	var words []string
	if l.Group != "" {
		words = append(words, "group "+l.Group)
	}
	if l.Session != "" {
		words = append(words, "session "+l.Session)
	}
	if l.Detail != "" {
		words = append(words, l.Detail)
	}
	if l.Body != nil {
		words = append(words, strconv.Quote(string(l.Body)))
	}
	unique := l.UniqueKey
	if unique != "" {
		unique = strconv.Quote(unique)
	}
	fmt.Fprintf(w, "%d\t%d\t%s\t%d\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", l.Position, l.Size, l.Type, l.Epoch, or(l.Topic), queue, offset,
		or(l.ID), or(unique), born, l.Stored.Format(lineTime), or(strings.Join(words, ", ")))
}

func (a *app) logVerify() *cobra.Command {
	var data string
	c := &cobra.Command{
		Use:   "verify",
		Short: "Check the files of a broker",
		Long: `Checks every record of the log, the snapshots, the queue index and the receipt key, and verifies
that they agree with each other. It also verifies that no delayed message was delivered twice or
early. The command changes nothing. It can run beside a broker, and then ignores data written after
it started.

The output lists findings, then notes, then totals. A finding is real damage, and names its file,
byte and log position. Lines that begin with "damaged" name the messages of damaged records. A note
describes a normal trace of a kill, a power loss or a running broker, which the next start fixes.

What to do about a finding:

  the log is damaged     Restore the file from a backup. If you have none and the broker does not
                         start, run 'leasemq log repair'.
  a snapshot is damaged  Nothing, because the broker uses the previous snapshot. If there is no
                         previous one, restore the snapshot from a backup.
  the queue index        Stop the broker and move the directory queues/ away. The next start
                         rebuilds the index from the log.
  the receipt key        Restore it from a backup.
  records contradict     This is a bug in the broker. Keep a copy of the directory and report it.

The exit code is 0 if there are no findings, 1 if there are findings, and 2 if the directory could
not be checked.`,
		Args: noArguments,
		RunE: a.does(func(ctx context.Context, _ []string) error {
			report, err := inspect.Verify(ctx, data)
			if err != nil {
				return inspectionError(data, err)
			}
			if err := a.print(report, func(w io.Writer) { verifyText(w, report) }); err != nil {
				return err
			}
			if n := len(report.Findings) + report.FindingsLeftOff; n > 0 {
				return fmt.Errorf("%s in %s", counted(n, "finding"), data)
			}
			return nil
		}),
	}
	a.dataFlag(c, &data)
	return c
}

func verifyText(w io.Writer, r *inspect.Report) {
	for _, f := range r.Findings {
		fmt.Fprintf(w, "FINDING %s\n", f)
	}
	if r.FindingsLeftOff > 0 {
		fmt.Fprintf(w, "... and %s\n", counted(r.FindingsLeftOff, "more finding"))
	}
	for _, m := range r.Damaged {
		fmt.Fprintf(w, "damaged topic %s queue %d offset %d, id %s\n", m.Topic, m.Queue, m.Offset, cmp.Or(m.ID, "unknown"))
	}
	if r.DamagedLeftOff > 0 {
		fmt.Fprintf(w, "... and %s\n", counted(r.DamagedLeftOff, "more damaged message"))
	}
	for _, f := range r.Notes {
		fmt.Fprintf(w, "note %s\n", f)
	}
	if r.NotesLeftOff > 0 {
		fmt.Fprintf(w, "... and %s\n", counted(r.NotesLeftOff, "more note"))
	}
	for _, path := range r.Aside {
		fmt.Fprintf(w, "aside %s\n", path)
	}
	fmt.Fprintf(w, "log\t%s of %d bytes, positions %d to %d\n", counted(r.Segments, "segment"), r.SegmentBytes, r.First, r.End)
	fmt.Fprintf(w, "ends\t%s\n", r.HowItEnds)
	fmt.Fprintf(w, "records\t%d of %d bytes\n", r.Records, r.Bytes)
	for _, t := range inspect.TypeNames() {
		if n := r.RecordsByType[t]; n > 0 {
			fmt.Fprintf(w, "\t%d %s\n", n, t)
		}
	}
	fmt.Fprintf(w, "queues\t%d of %s, with %s\n", r.Queues, counted(r.Topics, "topic"), counted(r.Messages, "message"))
	fmt.Fprintf(w, "index\t%s compared\n", countedAs(r.IndexEntries, "entry", "entries"))
	for _, s := range r.Snapshots {
		state := "good"
		if !s.Good {
			state = "not used"
		}
		fmt.Fprintf(w, "snapshot\tof position %d, %s, %s\n", s.Position, counted(s.Rows, "row"), state)
	}
	fmt.Fprintf(w, "findings\t%d\n", len(r.Findings)+r.FindingsLeftOff)
}

// repairShown is what log repair prints as JSON.
type repairShown struct {
	*inspect.Plan
	Done *inspect.Done `json:"done,omitempty"`
}

func (a *app) logRepair() *cobra.Command {
	var data string
	var at uint64
	var yes bool
	c := &cobra.Command{
		Use:   "repair",
		Short: "Repair or cut a damaged log, so that the broker starts again",
		Long: `Use this command when a broker does not start because its log is damaged, and you have no backup of
the damaged file. Copy the data directory first. Also look for the cause, because a disk that
damaged one file may damage others.

If only the header of a file is damaged, the command rewrites the header and nothing is lost. Run it
again afterwards to check for further damage.

Otherwise, the command cuts the log at the damage. Everything after the cut leaves the log,
including intact messages and acks that the broker had confirmed. No data is deleted: the affected
log files, and snapshots that are newer than the cut, are moved or copied aside within the data
directory. 'leasemq log dump --aside' prints their records.

Without --yes, the command only prints its plan and exits with 1. Read the plan before you add
--yes. If there is nothing to repair, the exit code is 0. A torn tail needs no repair, because the
next start cuts it off. Neither does damage in an old part of the log that a start does not read.

--at cuts at an earlier position than the damage. The position must be the beginning of a record.`,
		Args: noArguments,
		RunE: a.does(func(ctx context.Context, _ []string) error { return a.repair(ctx, data, at, yes) }),
	}
	a.dataFlag(c, &data)
	c.Flags().Uint64Var(&at, "at", 0, "cut at log position `POS`, the beginning of a record")
	c.Flags().BoolVar(&yes, "yes", false, "carry out the repair instead of only printing the plan")
	return c
}

func (a *app) repair(ctx context.Context, data string, at uint64, yes bool) error {
	if err := backup.RefuseWrite(data); err != nil {
		return usageError{fmt.Errorf("--data %s: %w", data, err)}
	}
	if quorum.RefuseStandby(data) != nil {
		return fmt.Errorf("the data directory %s belongs to a standby: start a new standby in an empty directory. "+
			"If the source is lost, run 'leasemq standby promote' first, and then repair the log", data)
	}
	if errors.Is(quorum.RefuseMember(mmaplog.OS, data), quorum.ErrMember) {
		return fmt.Errorf("the data directory %s belongs to a cluster, and a node that has cut its log could lose "+
			"messages by its vote: keep this node stopped while the others run, and make a backup from them", data)
	}
	plan, err := inspect.PlanRepair(ctx, data, at)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, inspect.ErrPosition) {
		return inspectionError(data, err)
	}
	if err != nil {
		return err
	}
	shown := repairShown{Plan: plan}
	if !plan.Needed && plan.Missing {
		return plan.Uncovers()
	}
	if !plan.Needed {
		return errors.Join(a.print(shown, func(w io.Writer) {
			fmt.Fprintf(w, "nothing to repair: a start replays the log from position %d to %d, and there is no damage there\n", plan.Replay, plan.At)
		}), plan.Uncovers())
	}
	uncovered := plan.Uncovers()
	if !yes || uncovered != nil {
		if err := a.print(shown, func(w io.Writer) { planText(w, plan) }); err != nil {
			return err
		}
		if uncovered != nil {
			return uncovered
		}
		return errors.New("nothing was done: add --yes to carry out the repair")
	}
	done, err := inspect.Repair(plan)
	if err == nil || len(done.Moved) > 0 || len(done.Headings) == len(plan.Headings) && len(plan.Headings) > 0 {
		shown.Done = &done
		err = errors.Join(err, a.print(shown, func(w io.Writer) { doneText(w, plan, &done, data) }))
	}
	return err
}

func planText(w io.Writer, p *inspect.Plan) {
	if len(p.Headings) > 0 {
		for _, path := range p.Headings {
			fmt.Fprintf(w, "%s: only its header is damaged, and would be rewritten; no record is lost\n", path)
		}
		fmt.Fprintln(w, "run the command again afterwards to check for further damage")
		return
	}
	if d := p.Damage; d != nil {
		fmt.Fprintf(w, "damaged: %s, byte %d (position %d): %s\n", d.File, d.Offset, d.Position, d.What)
	}
	fmt.Fprintf(w, "the log would be cut at position %d\n", p.At)
	for _, m := range p.Moves {
		how := "moved aside"
		if m.Copied {
			how = fmt.Sprintf("copied aside and cut at position %d", m.From)
		}
		fmt.Fprintf(w, "%s would be %s: %s of %d bytes\n", m.Segment, how, counted(m.Records, "good record"), m.Bytes)
	}
	fmt.Fprintf(w, "%s of %d bytes would leave the log, with %s\n", counted(p.Records, "good record"), p.Bytes, counted(p.Messages, "message"))
	if p.Promise != 0 {
		fmt.Fprintf(w,
			"confirmed data may be lost: a record among them, or a snapshot beyond the cut, shows that everything "+
				"below position %d was durable\n",
			p.Promise)
	}
	for _, path := range p.Snapshots {
		fmt.Fprintf(w, "the snapshot %s would be set aside: it reaches beyond the cut\n", path)
	}
	if p.Uncovered {
		fmt.Fprintf(w,
			"THE BEGINNING OF THE LOG IS GONE, AND NO REMAINING SNAPSHOT COVERS IT: a broker would not start on "+
				"what is left\n")
		return
	}
	fmt.Fprintf(w, "a broker would then start by replaying the log from position %d on\n", p.Replay)
}

func doneText(w io.Writer, p *inspect.Plan, d *inspect.Done, data string) {
	if len(p.Headings) > 0 {
		for i, path := range p.Headings {
			fmt.Fprintf(w, "%s: the header was rewritten; the old header is saved in %s\n", path, d.Headings[i])
		}
		fmt.Fprintf(w, "to check for further damage: leasemq log repair --data %s\n", data)
		return
	}
	fmt.Fprintf(w, "the log was cut at position %d\n", p.At)
	for _, m := range d.Moved {
		how := "moved to"
		if m.Copied {
			how = fmt.Sprintf("cut at position %d, and the original saved as", m.From)
		}
		fmt.Fprintf(w, "%s %s %s: %s of %d bytes\n", m.Segment, how, m.Aside, counted(m.Records, "good record"), m.Bytes)
	}
	for _, name := range d.Snapshots {
		fmt.Fprintf(w, "a snapshot was set aside as %s\n", name)
	}
	fmt.Fprintf(w, "%s of %d bytes left the log. To look at them: leasemq log dump --data %s --aside --from %d\n", counted(d.Records, "good record"), d.Bytes, data, p.At)
	fmt.Fprintf(w, "the next start of the broker replays from position %d on\n", p.Replay)
}
