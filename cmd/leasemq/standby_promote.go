package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/cluster/standby"
)

// promotionLine is the JSON result of a promotion.
type promotionLine struct {
	Data       string          `json:"data"`
	Complete   bool            `json:"complete"` // the source had handed over, and the copy has all its changes
	Moved      bool            `json:"moved"`    // it is complete after "broker move", so no restart of the source can have changed that
	Damage     []standby.Fault `json:"damage,omitempty"`
	CompleteAt time.Time       `json:"complete_at"` // the copy has all that the source had flushed by this time
}

func (a *app) standbyPromote() *cobra.Command {
	var yes bool
	var how standby.Promotion
	c := &cobra.Command{
		Use:   "promote",
		Short: "Let a broker start on the directory of a stopped standby",
		Long: `Turns the directory of a stopped standby into the data directory of a single broker, and says what
may have been lost or is damaged. The directory cannot follow its source again.

Unless the copy is complete after 'leasemq broker move', the command refuses while a broker answers
at the addresses that the standby has followed, or at the flag --addr. Silence does not prove that
the source has stopped: only you can keep the old site from returning. The command asks for
confirmation, and needs --yes if there is no terminal.

With --retire-source, a client that has reached the new broker refuses the old site until the client
restarts. Pass it if the old site is lost, but not if you may call the promotion off. A complete
'leasemq broker move' implies it.

For a drill, pass a copy of the directory and --new-identity. The source may then keep running, and
its clients take the new broker for another one.

The command reads its settings as 'leasemq standby' does.`,
		Example: `  leasemq standby promote --config /etc/leasemq/standby.yaml --retire-source
  leasemq standby promote --data drill --new-identity`,
		Args: noArguments,
	}
	c.Flags().String("data", "", "`DIR` of the copy")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVar(&how.NewIdentity, "new-identity", false,
		"make clients treat the new broker as another cluster, and do not check that the source has stopped")
	c.Flags().BoolVar(&how.RetireSource, "retire-source", false, "make clients that reach the new broker refuse the old site")
	c.MarkFlagsMutuallyExclusive("new-identity", "retire-source")
	standbyConfigFlag(c.Flags())
	c.RunE = a.does(func(ctx context.Context, _ []string) error {
		if how.NewIdentity && !c.Flags().Changed("data") { // a drill must not use up the real standby
			return usageError{errors.New("--new-identity needs --data DIR, with a copy of the standby's directory")}
		}
		f, err := a.readStandbySettings(c.Flags())
		if err != nil {
			return err
		}
		if how.NewIdentity && isSameDirectory(f.data, f.configuredData) {
			return usageError{fmt.Errorf("%s is the standby's own directory, and --new-identity needs a copy of it", escaped(f.data))}
		}
		if !c.Flags().Changed("addr") { // a variable or a file may name another broker than the source of this directory
			a.addr = ""
		}
		return a.promote(ctx, f.data, yes, how)
	})
	return c
}

func isSameDirectory(first, second string) bool {
	x, errFirst := os.Stat(first)
	y, errSecond := os.Stat(second)
	return errFirst == nil && errSecond == nil && os.SameFile(x, y)
}

func (a *app) promote(ctx context.Context, dir string, yes bool, how standby.Promotion) error {
	s, err := standby.OpenStopped(dir)
	if err != nil {
		return err
	}
	defer s.Close()
	if a.addr == "" {
		a.addr = addrList(s.Source)
	}
	complete := s.Final != 0
	advice := "Stop the source first, or both sites will deliver the same jobs. " +
		"For a drill, promote a copy of the directory with --new-identity"
	var goneSince time.Time
	checkSourceIsGone := func() error {
		switch goneSince = time.Now(); {
		case how.NewIdentity:
			return nil
		case complete && s.Moved:
			return a.checkStillMoved(ctx, s)
		}
		return a.checkNoLeader(ctx, advice)
	}
	// Clients have no broker meanwhile, so the examination overlaps the check, and the wait that Promote counts from
	// it.
	checked := make(chan error, 1)
	go func() { checked <- checkSourceIsGone() }()
	found, err := s.Examine(ctx)
	sourceErr := <-checked
	if err != nil {
		return err
	}
	if len(found.Faults) > 0 {
		a.note("%s", describeDamage(found))
		complete, advice = false, "Start the standby again, and it repairs its copy from there"
		if sourceErr != nil || s.Moved { // the first check has assumed an intact copy
			sourceErr = checkSourceIsGone()
		}
	}
	if sourceErr != nil {
		return sourceErr
	}
	a.note("%s", lostByPromotion(s.Mark, found))
	if !yes {
		if !isTerminal(a.stdin) || !isTerminal(a.stderr) {
			return fmt.Errorf("%w: without a terminal, confirm with --yes", errNothingDone)
		}
		if err := a.confirm(ctx, "Stop following, and promote "+escaped(dir)); err != nil {
			return err
		}
		if err := checkSourceIsGone(); err != nil { // the question may have been open for long
			return err
		}
	}
	if err := s.Promote(ctx, goneSince, how); err != nil {
		return err
	}
	line := promotionLine{Data: dir, Complete: complete, Moved: complete && s.Moved, Damage: found.Faults, CompleteAt: s.CompleteAt.UTC()}
	return a.print(line, func(w io.Writer) {
		fmt.Fprintf(w, "%s is now the data directory of a single broker.\n", escaped(dir))
		if !how.NewIdentity && !line.Moved {
			fmt.Fprintln(w, "Make sure that the old site stays stopped.")
		}
		if found.PreventsStart() {
			fmt.Fprintf(w, "It is too damaged to start. Restore a backup, or run: leasemq log repair --data %s\n", escaped(dir))
			return
		}
		fmt.Fprintf(w, "To start: leasemq broker --data %s\n", escaped(dir))
	})
}

// stillMovedWait bounds a question to a source that has moved, and may therefore be stopped.
const stillMovedWait = time.Second

// checkStillMoved returns an error if the source answers that an operator has forced it to accept changes again.
func (a *app) checkStillMoved(ctx context.Context, s *standby.Stopped) error {
	secured, err := a.tls()
	if err != nil {
		return err
	}
	asking, cancel := context.WithTimeout(ctx, stillMovedWait)
	defer cancel()
	if c, err := client.Dial(asking, string(a.addr), a.clientOptions(secured, a.clientInfo())); err == nil {
		defer c.Close()
		if s.SourceHasResumed(asking, c) {
			return errors.New("the move was called off by force, and the copy is no longer complete: start the standby again")
		}
	}
	return context.Cause(ctx)
}

// shownFaults is how many faults of a copy the text lists.
const shownFaults = 10

func describeDamage(found *standby.Examination) string {
	text := "The copy is damaged, and lacks these parts:"
	for _, f := range found.Faults[:min(len(found.Faults), shownFaults)] {
		text += "\n  " + escaped(f.File) + ": " + escaped(f.What)
	}
	if more := len(found.Faults) - shownFaults; more > 0 {
		text += "\n  and " + counted(more, "further file")
	}
	return text
}

func lostByPromotion(m standby.Mark, found *standby.Examination) string {
	at := fmt.Sprintf("%s (%s ago)", m.CompleteAt.UTC().Format("2006-01-02 15:04:05.000 UTC"), shownTime(time.Since(m.CompleteAt)))
	text := "The copy has everything that the source had stored by " + at + ".\n" +
		"What the source confirmed later may be lost: messages may be missing, and acked jobs may run again."
	switch {
	case len(found.Faults) > 0:
		text = "Apart from the damage, t" + text[1:]
	case m.Final != 0 && m.Moved:
		text = "The copy is complete. The source has moved, and accepts no more changes."
	case m.Final != 0:
		text = "The copy is complete: the source had handed over, and still refused all changes at " + at + ".\n" +
			"Nothing is lost, unless the source restarted or got another leader after that."
	}
	if found.UncheckedBytes > 0 {
		text += "\nThe oldest " + shownBytes(int64(found.UncheckedBytes)) + " of the log were not read again; 'leasemq log verify' does that."
	}
	if lead := time.Duration(m.SourceAheadMs) * time.Millisecond; lead > standby.MaxClockLead {
		text += "\nThe source's clock was " + shownTime(lead) + " ahead of this machine's. Fencing tokens grow with the clock, " +
			"so correct this one if it is wrong."
	}
	return text
}
