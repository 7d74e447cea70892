package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/messagefile"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

type sendFlags struct {
	topic, file string
	shards      string
	queue       int
	format      choice
	formatGiven bool
	encoding    string
	raw         bool
	fromLine    int
	topicTag    string
	key         string
	orderKey    string
	uniqueKey   string
	replace     bool
	properties  []client.Property
	priority    client.Priority
	compress    client.Compression
	when        delayFlags
	wait        bool
	waiting     waitFlags
}

func (a *app) sendCommand() *cobra.Command {
	f := sendFlags{format: oneOf("lines", "whole", "jsonl", "csv")}
	c := &cobra.Command{
		Use:   "send --topic T [TEXT...]",
		Short: "Send a text, or each line of a file, as a message",
		Long: `Sends each line of a file or of standard input as one message, without its newline. The last line
does not need a newline. An empty line is an empty message, but empty lines at the end of the input
are skipped. If you pass TEXT, the command instead sends those words, joined by spaces, as one
message.

--format selects what counts as a message. It is required for a file whose name says that its lines
are not messages, such as order.json, orders.csv or scan.pdf. It is also required if the first line is
a lone { or [, as in indented JSON.

  whole  The entire input, byte for byte, such as a JSON document, an image or an archive.
  lines  One line of text without a zero byte, in UTF-8 or in the --encoding. A UTF-8 or UTF-16 byte
         order mark is removed. If every line ends in \r\n, the \r is removed too. --raw sends the
         bytes between newlines unchanged, even if they are not text.
  jsonl  One JSON object. All fields are optional: body, key, tag, order_key, unique_key, properties
         (an object of strings), priority, invisible ("10m"), start_within ("1h"), replace (true),
         and one of delay ("90s"), deliver_at or at (a time), and delay_level.
         A body that is not a string is sent as JSON text. Binary data
         goes into body_base64, key_base64 and so on. An array of objects, or objects that span
         lines, also work. So does the JSON output of pop and peek: topic, queue, offset, id,
         born_at, attempt, token, failures, expiries and session_losses are ignored.
  csv    One row of a table. The header row names the columns: the fields of jsonl, and
         properties.NAME for a property. The separator can be a comma, a semicolon or a tab. A row
         that repeats the header is skipped. A row of totals or units is refused if its body is
         empty. Any other such row, or empty body, is sent with a warning.

A file is validated before anything is sent, so a file with an error sends nothing. Input from a
pipe is sent as it arrives: its first line decides whether \r is removed, and the messages before an
error are stored. With --format lines, only the first line of a pipe must be text; later ones are sent
unchanged, with a warning. If a send is interrupted, standard error names the --from-line at which to
resume.

--delay, --at and --delay-level delay the messages. The command then prints the ID of each stored
message on its own line (with -o json, in the field "delayed"). 'leasemq delay recall' takes these
IDs.

--unique-key requires an input of exactly one message. While the key is taken (see --unique-for and
--unique-until in 'leasemq topic create'), the broker stores no second message with it. Standard
error then names the earlier message, and the exit code is 0.

With --replace, a message is stored even if its unique key is taken. If that key's job is still
delayed, the message takes its place.

--wait also requires one message. The command then waits until the job has ended, and prints its
result as 'leasemq message wait' does.

--shards sends each message to the shard of its order key, or else of its key, or else of its unique
key, as the Go and Python clients do. The ID of a delayed message is then followed by its shard.

If TRACEPARENT is set, as by otel-cli and CI systems, the command adds it and TRACESTATE as
properties to messages that have no trace context.

If an answer is lost, the command resends the message until --timeout ends. The broker does not
store it twice.

The command creates a missing topic with 8 queues, and reports this on standard error. Messages keep
their order only within a queue, so use one key, one order key or --queue if the order matters. The
command exits when the broker has confirmed every message. If a message is not confirmed, the
command stops reading and exits with an error.`,
		PreRunE: func(c *cobra.Command, args []string) error {
			f.formatGiven = c.Flags().Changed("format")
			if err := checkShardsFlag(c, f.shards); err != nil {
				return usageError{err}
			}
			return f.check(args)
		},
		RunE: a.does(func(ctx context.Context, args []string) error { return a.runSend(ctx, &f, args) }),
	}
	flags := c.Flags()
	flags.StringVar(&f.topic, "topic", "", "topic to send to")
	flags.StringVar(&f.file, "file", "", "file to read; - or no value reads standard input")
	flags.StringVar(&f.shards, "shards", "", shardsUsage)
	flags.IntVar(&f.queue, "queue", -1, "queue to send to; -1 lets the broker choose")
	flags.Var(&f.format, "format", "what counts as a message: a line, the whole input, a JSON object, or a CSV row")
	flags.StringVar(&f.encoding, "encoding", "",
		"`NAME` of the input's encoding, such as windows-1252 (default: UTF-8, or UTF-16 after a byte order mark)")
	flags.BoolVar(&f.raw, "raw", false, "send each line's bytes unchanged, including empty lines at the end")
	flags.IntVar(&f.fromLine, "from-line", 1, "`NUMBER` of the first line to send")
	flags.StringVar(&f.topicTag, "tag", "", "tag for messages that have none in the input")
	flags.StringVar(&f.key, "key", "",
		"key for messages that have none in the input; messages with the same key go to the same queue")
	flags.StringVar(&f.orderKey, "order-key", "",
		"order key for messages that have none in the input; it selects the queue, and groups can order and "+
			"limit jobs by it")
	flags.StringVar(&f.uniqueKey, "unique-key", "",
		"unique key of the message, if it has none in the input; the input must be one message")
	flags.BoolVar(&f.replace, "replace", false, "let each message take the place of the delayed job with its unique key")
	flags.Var((*priorityFlag)(&f.priority), "priority",
		"priority of messages that have none in the input; high and low need a new topic, or one with --priorities")
	flags.Func("property",
		"add the property `NAME=VALUE` to messages that have no property of that name; can be repeated",
		f.addProperty)
	flags.Var((*compressionFlag)(&f.compress), "compress", "compression of bodies: "+compressionUsage)
	c.MarkFlagRequired("topic")
	f.when.add(c)
	flags.BoolVar(&f.wait, "wait", false, "wait until the job has ended, and print its result; the input must be one message")
	f.waiting.add(c)
	return c
}

func (f *sendFlags) producerOptions(retryFor time.Duration) client.ProducerOptions {
	return client.ProducerOptions{Create: true, RetryFor: retryFor, Compression: f.compress}
}

func (f *sendFlags) addProperty(s string) error {
	name, value, ok := strings.Cut(s, "=")
	switch {
	case !ok || name == "":
		return errors.New("NAME=VALUE is needed, as in --property colour=red")
	case hasProperty(f.properties, name):
		return fmt.Errorf("the property %q is given twice", name)
	}
	f.properties = append(f.properties, client.Property{Name: name, Value: value})
	return nil
}

func hasProperty(list []client.Property, name string) bool {
	return slices.ContainsFunc(list, func(p client.Property) bool { return p.Name == name })
}

// check returns a usage error for invalid or conflicting flags.
func (f *sendFlags) check(args []string) error {
	var err error
	switch {
	case len(args) > 0 && f.file != "":
		err = errors.New("pass either a text or --file, not both")
	case len(args) > 0 && f.fromLine > 1:
		err = errors.New("--from-line is for a file or standard input: a text on the command line has one line")
	case len(args) > 0 && f.format.value == "csv":
		err = errors.New("a text on the command line is not a table: --format csv needs --file or standard input")
	case f.raw && f.format.value != "lines" && f.format.value != "whole":
		err = errors.New("--raw is for --format lines")
	case f.format.value == "whole" && f.fromLine > 1:
		err = errors.New("--from-line does not go with --format whole, which sends one message")
	case f.raw && f.encoding != "":
		err = errors.New("--raw and --encoding cannot be combined")
	case !f.wait && f.waiting != (waitFlags{}):
		err = errors.New("--follow, --group and --max-wait need --wait")
	case !f.formatGiven && formatAdvice(f.file) != "":
		err = errNeedsFormat(f.file)
	case f.fromLine < 1:
		err = fmt.Errorf("--from-line %d: at least 1", f.fromLine)
	default:
		if err = messagefile.CheckEncoding(f.encoding); err != nil {
			err = fmt.Errorf("--encoding %s: %w", f.encoding, err)
		}
	}
	if err != nil {
		return usageError{err}
	}
	return nil
}

// The warning about order must not hold up a send, so it has limits of its own.
const (
	orderCheckTime   = 2 * time.Second
	orderCheckGroups = 50
)

// warnIfOrdered is called for a message that has a key but no order key. It warns if an ordered group reads the topic
// or, for a topic without readers, if an ordered group has yet to read its first topic.
func (a *app) warnIfOrdered(ctx context.Context, c *client.Client, topic string) {
	ctx, cancel := context.WithTimeout(ctx, min(orderCheckTime, a.timeout))
	defer cancel()
	readers, _ := c.Backlog(ctx, client.BacklogFilter{Topic: topic}) // the topic may not exist yet
	var groups []string
	for i := range readers {
		groups = append(groups, readers[i].Group)
	}
	if len(readers) == 0 {
		groups, _ = groupNames(ctx, c)
	}
	for _, name := range groups[:min(len(groups), orderCheckGroups)] {
		if g, err := plumbing.ShowGroup(ctx, c, name); err == nil && g.Rules.Ordered && (len(readers) > 0 || len(g.Cursors) == 0) {
			a.note("leasemq: group %s is ordered by order key, but these messages have only a key, "+
				"so they can run out of order: use --order-key", name)
			return
		}
	}
}
