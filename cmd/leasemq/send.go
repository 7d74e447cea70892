package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/messagefile"
)

type sendFlags struct {
	topic, file string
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
	compress    choice
	when        delayFlags
}

var compressions = map[string]client.Compression{"zstd": client.CompressZstd, "s2": client.CompressS2, "none": client.CompressNone}

func (a *app) sendCommand() *cobra.Command {
	f := sendFlags{format: oneOf("lines", "jsonl", "csv"), compress: oneOf("zstd", "s2", "none")}
	c := &cobra.Command{
		Use:   "send --topic T [TEXT...]",
		Short: "Send messages, one a line, or a text",
		Long: `Sends each line of a file, or of standard input, as a message, without the newline. The last line need not end with one.
An empty line is an empty message; those at the end of the input are skipped. Or sends the text on the command line as
one message, with a space between its words.

--format says what a line is:
  lines  A body. Of a text file from Windows, in which every line ends in \r\n, the \r is taken off, and so is the mark at
         the beginning of UTF-8 or UTF-16. --raw sends the bytes between newlines as they are.
  jsonl  A JSON object with key, tag, order_key, unique_key, properties (an object of texts), body, invisible ("10m"), and
         delay ("90s"), deliver_at (a time) or delay_level; all may be missing. A body that is no string is sent as its JSON text. Bytes
         that are no text are in body_base64, key_base64 and so on. An array of objects, or objects over several lines,
         are read as well. What pop and peek print with -o json can be sent again: topic, queue, offset, id, born_at,
         attempt, token, failures, expiries and session_losses are passed over.
  csv    A row of a spreadsheet, below a row that names the columns: the fields of jsonl, and properties.NAME for one
         property. Commas, semicolons or tabs are between the cells.

A file is read through before anything of it is sent, so one with a fault sends nothing. From a pipe messages are sent
as they come: the first line tells whether \r is taken off, and what stands before a fault is stored. When a send is
broken off, standard error names the line to go on with by --from-line.

--delay, --at and --delay-level make the messages visible later. Then the name of each is printed when it was
acknowledged, one a line (with -o json as an object with delayed): delay recall takes it back by that.

--unique-key is for one message: an input of more is refused before anything is sent. While the broker knows the key
(topic create --unique-for) another message with it is not stored, and the command ends as if it had been.

If TRACEPARENT is in the environment, as otel-cli and CI systems set it, messages that have no trace context get that one,
with TRACESTATE, as properties.

A message whose answer was lost is sent again for as long as --timeout says; the broker does not store it twice.

A topic that is missing is made, with 8 queues, and standard error says so. The messages of one topic keep their order if
they go to one queue: one key, one order_key, or --queue. The command ends when every message was acknowledged; if one
was not, it stops reading and says so by its exit code.`,
		PreRunE: func(c *cobra.Command, args []string) error {
			f.formatGiven = c.Flags().Changed("format")
			return f.check(args)
		},
		RunE: a.does(func(ctx context.Context, args []string) error { return a.runSend(ctx, &f, args) }),
	}
	flags := c.Flags()
	flags.StringVar(&f.topic, "topic", "", "topic to send to")
	flags.StringVar(&f.file, "file", "", "file to read; standard input if it is missing or -")
	flags.IntVar(&f.queue, "queue", -1, "queue to send to; -1 leaves the choice to the broker")
	flags.Var(&f.format, "format", "what a line is: a body, a JSON object, or a row of a spreadsheet")
	flags.StringVar(&f.encoding, "encoding", "", "`NAME` of what the text is in, such as windows-1252 (default: UTF-8, or UTF-16 if it begins with its mark)")
	flags.BoolVar(&f.raw, "raw", false, "send the bytes of each line as they are, and empty lines at the end, too")
	flags.IntVar(&f.fromLine, "from-line", 1, "`NUMBER` of the line to begin with; those before it are not sent")
	flags.StringVar(&f.topicTag, "tag", "", "tag of the messages, where the input names none")
	flags.StringVar(&f.key, "key", "", "key of the messages, where the input names none; one key goes to one queue")
	flags.StringVar(&f.orderKey, "order-key", "", "order key of the messages, where the input names none; one order key goes to one queue, and groups may have order and limits by it")
	flags.StringVar(&f.uniqueKey, "unique-key", "", "unique key of the message, where the input names none; the input is one message")
	flags.Var(&f.compress, "compress", "how bodies above 4 KiB are compressed if that makes them smaller; none if consumers in other languages can't read it")
	c.MarkFlagRequired("topic")
	f.when.add(c)
	return c
}

// check finds flags that do not go together.
func (f *sendFlags) check(args []string) error {
	var err error
	switch {
	case len(args) > 0 && f.file != "":
		err = errors.New("a text and --file: only one of them can be sent")
	case len(args) > 0 && f.fromLine > 1:
		err = errors.New("--from-line is for a file or standard input: a text on the command line has one line")
	case len(args) > 0 && f.format.value == "csv":
		err = errors.New("a text on the command line is no table: --format csv needs --file or standard input")
	case f.raw && f.format.value != "lines":
		err = errors.New("--raw is for --format lines")
	case f.raw && f.encoding != "":
		err = errors.New("--raw and --encoding: bytes as they are, or a text")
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
