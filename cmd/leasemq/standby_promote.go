package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/internal/cluster/standby"
)

// promotionLine is the JSON result of a promotion.
type promotionLine struct {
	Data       string          `json:"data"`
	Complete   bool            `json:"complete"` // the source has confirmed that the copy has all its changes
	Moved      bool            `json:"moved"`    // the same as Complete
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

Unless the source has moved with 'leasemq broker move', the command refuses while it serves at an
address that the standby has followed, at the flag --addr, or at the address of an earlier site. It
asks for confirmation, and needs --yes if there is no terminal. The broker's first start repeats the
check, and undoes the promotion if the source serves.

The new broker keeps telling those addresses that it has replaced the source. If the old site returns,
it refuses all changes as soon as it can be reached. Clients that have used the new site avoid it.

For a drill, pass a copy of the directory and --new-identity. The source may then keep running, and
its clients take the new broker for another one.

The command reads its settings as 'leasemq standby' does.`,
		Example: `  leasemq standby promote --config /etc/leasemq/standby.yaml
  leasemq standby promote --data drill --new-identity`,
		Args: noArguments,
	}
	c.Flags().String("data", "", "`DIR` of the copy")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVar(&how.NewIdentity, "new-identity", false,
		"make clients treat the new broker as another cluster, and do not check that the source has stopped")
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
	via, err := a.routeToSource()
	if err != nil {
		return err
	}
	how.Source = a.oldSite(s.Source, via)
	moved, complete := s.Final != 0 && s.Moved, false
	advice := "Stop the source first, or both sites will deliver the same jobs. " +
		"For a drill, promote a copy of the directory with --new-identity"
	site, err := s.Site(ctx)
	if err != nil {
		return err
	}
	var goneSince time.Time
	checkSourceIsGone := func() (err error) {
		if goneSince = time.Now(); how.NewIdentity {
			return nil
		}
		elsewhere := make(chan error, 1)
		go func() { elsewhere <- s.CheckSitesUnused(ctx, a.dialTCP, how.Source, site) }()
		if moved {
			complete, err = a.checkStillMoved(ctx, s, via)
		} else {
			err = a.checkNoLeader(ctx, advice)
		}
		return cmp.Or(err, <-elsewhere)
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
		moved, complete, advice = false, false, "Start the standby again, and it repairs its copy from there"
		if sourceErr != nil || s.Moved { // the first check has assumed an intact copy
			sourceErr = checkSourceIsGone()
		}
	}
	if sourceErr != nil {
		return sourceErr
	}
	a.note("%s", lostByPromotion(s.Mark, found, complete))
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
	if complete {
		if err := a.confirmMove(ctx, s, via, true); err != nil {
			return fmt.Errorf("%s is not promoted: %w", escaped(dir), err)
		}
	}
	if err := s.Promote(ctx, goneSince, how); err != nil {
		return err
	}
	line := promotionLine{Data: dir, Complete: complete, Moved: complete, Damage: found.Faults, CompleteAt: s.CompleteAt.UTC()}
	return a.print(line, func(w io.Writer) {
		fmt.Fprintf(w, "%s is now the data directory of a single broker.\n", escaped(dir))
		if !how.NewIdentity && !line.Moved {
			fmt.Fprintln(w, "Keep the old site stopped. If it returns, it serves until the new broker has reached it.")
		}
		if found.PreventsStart() {
			fmt.Fprintf(w, "It is too damaged to start. Restore a backup, or run: leasemq log repair --data %s\n", escaped(dir))
			return
		}
		fmt.Fprintf(w, "To start: leasemq broker --data %s\n", escaped(dir))
	})
}

func (a *app) routeToSource() (standby.Route, error) {
	secured, err := a.tls()
	return standby.Route{Dial: a.dialTCP, TLS: secured}, err
}

func (a *app) dialTCP(ctx context.Context, addr string) (net.Conn, error) {
	if a.dialer != nil {
		return a.dialer(ctx, addr)
	}
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

// oldSite describes the source, which the standby has followed at the given addresses.
func (a *app) oldSite(followed string, via standby.Route) standby.OldSite {
	addrs := slices.Sorted(strings.SplitSeq(followed+","+string(a.addr), ","))
	old := standby.OldSite{Addrs: slices.Compact(addrs), TLS: via.TLS != nil, ServerName: a.secure.serverName}
	if a.secure.cert != "" {
		old.Cert, _ = filepath.Abs(a.secure.cert) // it fails only without a working directory
		old.CertKey, _ = filepath.Abs(cmp.Or(a.secure.key, a.secure.cert))
	}
	return old
}

func (a *app) confirmMove(ctx context.Context, s *standby.Stopped, via standby.Route, claim bool) error {
	asking, cancel := context.WithTimeout(ctx, standby.AnswerWait)
	defer cancel()
	return s.ConfirmMove(asking, via, strings.Split(string(a.addr), ","), claim)
}

// checkStillMoved reports whether the source confirms that the copy is complete. It returns an error if the source
// disproves that.
func (a *app) checkStillMoved(ctx context.Context, s *standby.Stopped, via standby.Route) (complete bool, err error) {
	if err := a.confirmMove(ctx, s, via, false); err != standby.ErrUnconfirmed {
		return err == nil, err
	}
	return false, context.Cause(ctx)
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

func lostByPromotion(m standby.Mark, found *standby.Examination, complete bool) string {
	at := fmt.Sprintf("%s (%s ago)", m.CompleteAt.UTC().Format("2006-01-02 15:04:05.000 UTC"), shownTime(time.Since(m.CompleteAt)))
	text := "The copy has everything that the source had stored by " + at + ".\n" +
		"What the source confirmed later may be lost: messages may be missing, and acked jobs may run again."
	switch {
	case m.CompleteAt.IsZero():
		text = "The time up to which the copy has everything is unknown. Messages may be missing, and acked jobs may run again."
	case len(found.Faults) > 0:
		text = "Apart from the damage, t" + text[1:]
	case complete:
		text = "The copy is complete. The source has moved, and accepts no more changes."
	case m.Final != 0:
		text = "The copy has everything that the source had stored by " + at + ", when the source refused all changes.\n" +
			"The source has not confirmed that this still holds. If it has served again, or another standby has, what they confirmed is lost."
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
