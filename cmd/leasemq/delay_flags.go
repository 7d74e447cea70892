package main

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
)

// delayFlags are the flags that set a message's due time, its deadline for starting, and the length of its lease.
type delayFlags struct {
	delay       time.Duration
	at          time.Time
	level       int
	startWithin time.Duration
	invisible   time.Duration
}

const atHelp = "`TIME` at which to deliver: " + momentHelp

// longPast is how far in the past --at must be to look like a mistake. A script may have read the clock a moment ago.
const longPast = time.Minute

func (f *delayFlags) add(c *cobra.Command) {
	flags := c.Flags()
	f.addDelay(c, "delay before the messages become ready")
	f.addAt(c, nil) // a refusal would lose the message of a script that runs late
	flags.Func("delay-level", "delay as a `LEVEL` from 1 to 18, for 1s 5s 10s 30s 1m 2m ... 10m 20m 30m 1h 2h",
		func(s string) (err error) {
			if f.level, err = strconv.Atoi(s); err != nil || f.level < 1 || f.level > client.DelayLevels {
				err = fmt.Errorf("1 to %d are legal", client.DelayLevels)
			}
			return err
		})
	durationVar(flags, &f.startWithin, "start-within", 0,
		"`TIME` within which a job must start; otherwise it becomes a dead letter of that group")
	durationVar(flags, &f.invisible, "invisible", 0,
		"lease `TIME` of these messages, up to each group's maximum; use the job's duration plus a margin (default: "+
			"the group's)")
	c.MarkFlagsMutuallyExclusive("delay", "at", "delay-level")
}

var errTooFar = errors.New("that is more than 365 days ahead")

func (f *delayFlags) addDelay(c *cobra.Command, usage string) {
	c.Flags().Var((*delayTime)(&f.delay), "delay", usage)
	c.Flags().Lookup("delay").DefValue = ""
}

// delayTime is a flag that takes a delay of at most client.MaxDelay. A negative delay means now.
type delayTime duration

func (d *delayTime) Type() string   { return (*duration)(d).Type() }
func (d *delayTime) String() string { return (*duration)(d).String() }

func (d *delayTime) Set(s string) error {
	delay, err := parseDuration(s)
	if err == nil && delay > client.MaxDelay {
		err = errTooFar
	}
	*d = delayTime(max(delay, 0))
	return err
}

// addAt adds --at. It rejects an empty value, such as an unset variable in a script, which would make the messages
// ready at once. A time that is long past causes the error ifPast, or a note if that is nil.
func (f *delayFlags) addAt(c *cobra.Command, ifPast error) {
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
			if ifPast != nil {
				return ifPast
			}
			fmt.Fprintf(c.ErrOrStderr(), "leasemq: --at %s is %s, which is past: the message is ready at once\n",
				s, understood)
		} else if !strings.Contains(s, "-") && strings.Contains(s, ":") { // a time of day without a date
			fmt.Fprintf(c.ErrOrStderr(), "leasemq: --at %s is %s\n", s, understood)
		}
		return nil
	})
}

// applyTo sets the timing of m from the flags. A delay, start deadline or lease length that m already has overrides them.
func (f *delayFlags) applyTo(m *client.Message) {
	if m.Delay == 0 && m.DelayLevel == 0 && m.DeliverAt.IsZero() { // the input sets no delay
		m.Delay, m.DelayLevel, m.DeliverAt = f.delay, f.level, f.at
	}
	m.StartWithin = cmp.Or(m.StartWithin, f.startWithin)
	m.Invisible = cmp.Or(m.Invisible, f.invisible)
}
