package work

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/text/tracecontext"
)

// Exit codes of a per-message process that have a meaning besides failure. They are those of sysexits.h.
const (
	ExitReject   = 65 // EX_DATAERR: the job is dead at once
	ExitPostpone = 75 // EX_TEMPFAIL: the job is tried again later, and no failure is counted
)

const (
	jobEnvPrefix  = "LEASEMQ_JOB_"
	workEnvPrefix = "LEASEMQ_WORK_"
	socketEnv     = workEnvPrefix + "SOCKET"
)

// Exit codes by which env and shells report a program that they cannot run.
const (
	exitNotExecutable = 126
	exitNotFound      = 127
)

// runOnce is the handler that starts one process for a message.
func (r *runner) runOnce(ctx context.Context, l *lease) error {
	body, err := l.Body()
	if err != nil {
		return err
	}
	p, err := r.start(jobEnv(l.Delivery), body)
	if err != nil {
		return r.startFailed(err)
	}
	defer p.close()
	defer p.leases.add(l)()
	defer context.AfterFunc(ctx, func() {
		go p.terminate()
		if l.endsBefore(p.exited) {
			r.Logger.Warn(leaseEndsText, "message", l.ID, "pid", p.pid(), "cause", context.Cause(ctx))
			p.kill()
		}
	})()

	if broken := r.serveReports(ctx, p, l); broken != nil {
		return broken
	}
	<-p.exited

	switch code := p.cmd.ProcessState.ExitCode(); {
	case p.signalled.Load(): // many programs exit with 0 after SIGTERM although their work is unfinished
		return context.Cause(ctx)
	case code != ExitPostpone && r.followsBroadcast(p):
		return errRelease
	case code == 0:
		r.attachStdout(l, p.stdout)
		return nil
	case code == ExitReject:
		return p.withStderr(client.ErrReject(p.exitText()))
	case code == ExitPostpone:
		return client.ErrPostpone(r.Postpone)
	case p.blameless:
		return errRelease
	case code == exitNotExecutable || code == exitNotFound:
		if err := CheckCommand(r.Command[0]); err != nil {
			return r.startFailed(err)
		}
	}
	return p.withStderr(errors.New(p.exitText()))
}

// serveReports handles the lines of a per-message process until both transports have ended. After a bad line, it
// terminates the process and returns the error. It reads connections one at a time, to keep checkpoints in order.
func (r *runner) serveReports(ctx context.Context, p *process, l *lease) error {
	read := func(input io.Reader) error {
		broken := readReports(input, func(line *report) error {
			switch line.Type {
			case "progress":
				l.Progress(line.Note)
			case "output":
				r.emit(l, line)
			case "checkpoint":
				if err := saveCheckpoint(ctx, r.KillAfter, l.Delivery, line); err != nil {
					r.Logger.Warn("cannot save a checkpoint", "message", l.ID, "error", err)
				}
			default:
				return errors.New(`without --persistent, the type must be "progress", "checkpoint" or "output"`)
			}
			return nil
		})
		if broken != nil {
			p.terminate()
		}
		return broken
	}
	fromSocket := make(chan error, 1)
	go func() {
		var broken error
		for c := p.socket.accept(); c != nil; c = p.socket.accept() {
			broken = cmp.Or(broken, read(c))
			c.close()
		}
		p.socket.close()
		fromSocket <- broken
	}()
	return cmp.Or(read(p.reports), <-fromSocket)
}

// startFailed returns the outcome of a message whose process did not start, which is never the message's failure.
func (r *runner) startFailed(err error) error {
	shortages := []error{syscall.EAGAIN, syscall.ENOMEM, syscall.EMFILE, syscall.ENFILE, syscall.ENOSPC, syscall.ETXTBSY}
	for _, shortage := range shortages {
		if errors.Is(err, shortage) {
			r.Logger.Warn("the command did not start; its job is released", "error", err)
			sleep(r.stopping, time.Second)
			return errRelease
		}
	}
	if errors.Is(err, syscall.ENOEXEC) {
		err = fmt.Errorf("%w; a script needs a first line such as #!/bin/sh", err)
	}
	r.fail(err)
	return errRelease
}

// jobEnv returns the variables that describe d.
func jobEnv(d *client.Delivery) []string {
	var env []string
	set := func(name, value string) {
		if strings.IndexByte(value, 0) >= 0 { // a variable cannot hold a NUL
			name, value = name+"_BASE64", toBase64(value)
		}
		env = append(env, jobEnvPrefix+name+"="+value)
	}
	set("ID", d.ID.String())
	set("TOPIC", d.Topic)
	set("GROUP", d.Group())
	set("ATTEMPT", strconv.Itoa(d.Attempt))
	set("FAILURES", strconv.Itoa(d.Failures))
	if d.IsLastAttempt() {
		set("LAST_ATTEMPT", "true")
	}
	set("TOKEN", strconv.FormatUint(d.Token, 10))
	set("TAG", d.Tag())
	set("KEY", d.Key())
	set("ORDER_KEY", d.OrderKey())
	set("UNIQUE_KEY", d.UniqueKey())
	set("CHECKPOINT", string(d.Checkpoint))
	tick := ""
	if at := d.Tick(); !at.IsZero() {
		tick = at.Format(time.RFC3339)
	}
	set("TICK", tick)
	text, binary := splitProperties(d.Properties())
	if text == nil {
		text = map[string]string{}
	}
	set("PROPERTIES", string(bytes.TrimSpace(encodeLine(text))))
	if len(binary) > 0 {
		set("PROPERTIES_BASE64", string(bytes.TrimSpace(encodeLine(binary))))
	}
	// Both variables are set, so that the job's trace does not get the state of a context that the worker has inherited.
	if trace := tracecontext.Parse(text[tracecontext.ParentName], text[tracecontext.StateName]); trace.Parent != "" {
		env = append(env, tracecontext.ParentEnv+"="+trace.Parent, tracecontext.StateEnv+"="+trace.State)
	}
	return env
}
