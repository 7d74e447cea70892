package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/messagefile"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

// A benchmark keeps the messages of its file in memory, so it reads only this much.
const (
	maxBenchFileBytes    = 256 << 20
	maxBenchFileMessages = 500_000
)

// registerBenchFile adds those flags of "leasemq send" that say how to read a file.
func registerBenchFile(flags *pflag.FlagSet, f *sendFlags) {
	flags.StringVar(&f.file, "file", "", "send the messages of this `FILE` again and again, read as by 'leasemq send'; - is standard input")
	flags.Var(&f.format, "format", "what counts as a message of --file: a line, the whole input, a JSON object, or a CSV row")
	flags.StringVar(&f.encoding, "encoding", "", "encoding of --file, such as windows-1252 (default: UTF-8)")
	flags.BoolVar(&f.raw, "raw", false, "take the bytes of each line of --file unchanged, even if they are not text")
}

// checkBenchFile returns an error for flags that contradict --file or need it.
func checkBenchFile(flags *pflag.FlagSet, f *sendFlags) error {
	switch {
	case !flags.Changed("file") && (f.formatGiven || f.encoding != "" || f.raw):
		return errors.New("--format, --encoding and --raw need --file")
	case !flags.Changed("file"):
		return nil
	case f.file == "":
		return errors.New("--file needs the name of a file, or - for standard input")
	case flags.Changed("size") || flags.Changed("bodies"):
		return errors.New("--size and --bodies describe generated messages, so they do not go with --file")
	case !f.formatGiven && formatAdvice(f.file) != "":
		return errNeedsFormat(f.file)
	case f.raw && (f.encoding != "" || f.format.value != "lines" && f.format.value != "whole"):
		return errors.New("--raw is for --format lines without --encoding")
	case f.encoding != "":
		return messagefile.CheckEncoding(f.encoding)
	}
	return nil
}

// readBenchFile returns the messages of --file, or nil without that flag.
func (a *app) readBenchFile(ctx context.Context, flags *pflag.FlagSet, f *sendFlags) ([]client.Message, error) {
	f.formatGiven = flags.Changed("format")
	if err := checkBenchFile(flags, f); err != nil {
		return nil, usageError{err}
	}
	if f.file == "" {
		return nil, nil
	}
	in, err := a.openInput(f, nil)
	if err != nil {
		return nil, err
	}
	defer in.close()
	offline, err := offlineClient(ctx)
	if err != nil {
		return nil, err
	}
	defer offline.Close()
	type result struct {
		messages []client.Message
		seen     *messagefile.Seen
		err      error
	}
	done := make(chan result, 1)
	go func() { // a read from a pipe cannot be interrupted
		messages, seen, err := readBenchMessages(in.stream, f, offline.Producer(client.ProducerOptions{}))
		done <- result{messages, seen, err}
	}()
	select {
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case r := <-done:
		(&sending{app: a}).noteSeen(r.seen)
		return r.messages, in.located(r.err)
	}
}

// offlineClient returns a client that never connects. Its producers check messages before a broker has started.
func offlineClient(ctx context.Context) (*client.Client, error) {
	o := rig.Quiet("leasemq bench")
	o.ConnectInBackground = true
	o.Dialer = func(context.Context, string) (net.Conn, error) { return nil, errors.ErrUnsupported }
	return client.Dial(ctx, "127.0.0.1:1", o)
}

func readBenchMessages(input io.Reader, f *sendFlags, encoder *client.Producer) ([]client.Message, *messagefile.Seen, error) {
	o := f.options()
	o.CheckAllLines = true
	r, err := messagefile.New(input, o)
	if err != nil {
		return nil, nil, err
	}
	var messages []client.Message
	for size := 0; size < maxBenchFileBytes && len(messages) < maxBenchFileMessages; {
		m, line, err := r.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			return nil, nil, err
		}
		m.Topic, m.Body = "", bytes.Clone(m.Body)
		if err = bench.CheckFileMessage(m); err == nil {
			_, err = encoder.Encode(f.topic, []*client.Message{m})
		}
		if err != nil {
			return nil, nil, fmt.Errorf("line %d: %w", line, err)
		}
		messages, size = append(messages, *m), size+len(m.Body)
	}
	if len(messages) == 0 {
		return nil, nil, errors.New("the input has no messages")
	}
	return messages, &r.Seen, nil
}
