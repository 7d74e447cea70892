package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

type sessionRow struct {
	Session    string `json:"session"` // a string, because it may not fit a float64
	ConsumerID string `json:"consumer_id"`
	ClientInfo string `json:"client_info"`
	Leases     uint32 `json:"leases"`
	SilentMs   uint32 `json:"silent_ms"`
	StalledMs  int64  `json:"stalled_ms,omitempty"`
}

type cursorRow struct {
	Topic   string `json:"topic"`
	Queue   uint16 `json:"queue"`
	Next    uint64 `json:"next"`
	End     uint64 `json:"end"`
	Leased  uint64 `json:"leased"`
	Waiting uint64 `json:"waiting"`
	Settled uint64 `json:"settled"`
	Skipped uint64 `json:"skipped"`
	Dropped uint64 `json:"dropped"` // deleted by retention before they were done
	Dead    uint64 `json:"dead,omitempty"`

	deadUnknown bool // Dead is 0 because it cannot be derived
}

// cursorOf converts a cursor to a row. The number of dead letters is derived: it is the messages before Next that are
// in no other state.
func cursorOf(c *protocol.CursorInfo) cursorRow {
	other := uint64(c.Leased) + uint64(c.Waiting) + c.Settled + c.Skipped + c.Dropped
	return cursorRow{c.Topic, c.Queue, c.Next, c.End, uint64(c.Leased), uint64(c.Waiting), c.Settled, c.Skipped, c.Dropped, c.Next - min(other, c.Next), false}
}

// correctDead corrects the cursors of a topic if the numbers that cursorOf has derived also include messages that wait
// for their keys.
func (g *groupShown) correctDead(x *client.Backlog) {
	var derived uint64
	for _, c := range g.Cursors {
		if c.Topic == x.Topic {
			derived += c.Dead
		}
	}
	for i := range g.Cursors {
		if c := &g.Cursors[i]; c.Topic == x.Topic && derived > x.Dead {
			c.Dead, c.deadUnknown = 0, c.Dead > 0 && x.Dead > 0
		}
	}
}

type groupShown struct {
	ruleSources plumbing.Sources

	Name            string        `json:"name"`
	ID              uint32        `json:"id"`
	Version         uint64        `json:"version"`
	IdleMs          uint64        `json:"idle_ms"` // time since the group last had a session
	Rules           *rulesShown   `json:"rules"`
	Sources         sourcesShown  `json:"sources,omitempty"`
	Sessions        []sessionRow  `json:"sessions"`
	Topics          []topicWork   `json:"topics,omitempty"` // the backlog per topic
	Demand          uint64        `json:"demand"`
	Cursors         []cursorRow   `json:"cursors"`
	Dead            uint64        `json:"dead_letters"`
	SessionsLeftOff uint32        `json:"sessions_left_off,omitempty"`
	CursorsLeftOff  uint32        `json:"cursors_left_off,omitempty"`
	HeldUpBy        []string      `json:"held_up_by,omitempty"`
	Unsubscribed    []string      `json:"unsubscribed,omitempty"` // topics
	UnwantedTags    []unwantedTag `json:"tags_without_worker,omitempty"`

	holdups []summary.Holdup
}

// unwantedTag is a tag whose jobs wait because no running worker has it.
type unwantedTag struct {
	Topic string `json:"topic"`
	Tag   string `json:"tag"`
}

// unwantedTags returns those tags of a group that the user may see.
func unwantedTags(ctx context.Context, c *client.Client, group string) (tags []unwantedTag, err error) {
	_, unknown, err := summary.TroubledTasks(ctx, c, group)
	if errors.Is(err, client.ErrNotAllowed) {
		return nil, nil
	}
	for _, x := range unknown {
		tags = append(tags, unwantedTag{x.Topic, x.Name})
	}
	return tags, err
}

func (a *app) groupShow() *cobra.Command {
	return &cobra.Command{
		Use:   "show NAME",
		Short: "Show the rules, consumers, backlog and positions of a group",
		Long: "Shows a group's rules and consumers, its backlog per topic, and its position " +
			"per queue.\nIt also names what holds the backlog up, such as a pause, suspects or a limit.\n" + backlogHelp +
			"\n\nIn the table of queues, REQUEUED counts the open messages that were delivered before and are not\n" +
			"leased now, whether they are retrying, suspended, blocked or ready again.",
		Args: oneName("group"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			info, err := showEnforced(ctx, c, args[0])
			if err != nil {
				return err
			}
			backlog, _, err := a.listBacklog(ctx, c, client.BacklogFilter{Group: args[0]})
			if err != nil {
				return err
			}
			stalled, err := stalledOf(ctx, c, args[0])
			if err != nil {
				return err
			}
			g := shown(info, stalled)
			sources, err := plumbing.GroupSources(ctx, c, info.Name)
			if err != nil {
				return err
			}
			g.Sources = showSources(sources)
			g.ruleSources = sources
			g.holdups = summary.Holdups(summary.ByGroup(backlog)[info.Name])
			g.HeldUpBy = summary.Causes(g.holdups)
			if g.Demand, err = plumbing.GroupDemand(ctx, c, info.Name); err != nil {
				return err
			}
			if g.Dead, err = admin.CountDead(ctx, c, args[0], ""); err != nil {
				return err
			}
			for i := range backlog {
				x := &backlog[i]
				g.correctDead(x)
				g.Topics = append(g.Topics, topicWork{Topic: x.Topic, Leased: x.Leased, Waiting: x.Waiting, openWork: workOf(x), KeptLog: x.KeptLog, KeptWhy: x.KeptWhy})
			}
			if g.Unsubscribed, err = unsubscribedTopics(ctx, c, backlog); err != nil {
				return err
			}
			if g.UnwantedTags, err = unwantedTags(ctx, c, info.Name); err != nil {
				return err
			}
			return a.print(g, func(w io.Writer) { g.text(w) })
		}),
	}
}

// showEnforced is ShowGroup with the rules that the group enforces. ShowGroup itself reports default limits on attempts
// even for a group that has none.
func showEnforced(ctx context.Context, c *client.Client, group string) (*protocol.ShowGroupAnswer, error) {
	info, err := plumbing.ShowGroup(ctx, c, group)
	if err != nil {
		return nil, err
	}
	if info.Rules, err = clienthook.Of(c).GroupRules(ctx, group); err != nil {
		return nil, err
	}
	return info, nil
}

// stalledOf returns how long each stalled consumer of a group has been stalled, by session ID.
func stalledOf(ctx context.Context, c *client.Client, group string) (map[uint64]time.Duration, error) {
	counts, err := plumbing.StalledConsumers(ctx, c)
	if err != nil || counts[group] == 0 {
		return nil, err
	}
	stalled := map[uint64]time.Duration{}
	for s, err := range c.Sessions(ctx, group) {
		if err != nil {
			return nil, err
		}
		if s.Stalled > 0 {
			stalled[s.ID] = s.Stalled
		}
	}
	return stalled, nil
}

func shown(info *protocol.ShowGroupAnswer, stalled map[uint64]time.Duration) *groupShown {
	g := &groupShown{
		Name: info.Name, ID: info.ID, Version: info.Version, IdleMs: info.IdleMs, Rules: (*rulesShown)(&info.Rules),
		Sessions: make([]sessionRow, 0, len(info.Sessions)), Cursors: make([]cursorRow, 0, len(info.Cursors)),
		SessionsLeftOff: info.SessionsLeftOff, CursorsLeftOff: info.CursorsLeftOff,
	}
	for _, s := range info.Sessions {
		g.Sessions = append(g.Sessions, sessionRow{fmt.Sprint(s.Session), s.ConsumerID, s.ClientInfo, s.Leases, s.SilentMs, stalled[s.Session].Milliseconds()})
	}
	for i := range info.Cursors {
		g.Cursors = append(g.Cursors, cursorOf(&info.Cursors[i]))
	}
	return g
}

func (g *groupShown) text(w io.Writer) {
	fmt.Fprintf(w, "group %s\n", g.Name)
	g.Rules.text(w, g.ruleSources)
	g.Sources.text(w)
	fmt.Fprintf(w, "idle, without a session\t%s\n", spelled(g.IdleMs))
	fmt.Fprintf(w, "demand, in handlers\t%d\n", g.Demand)
	if g.Rules.Assigned {
		fmt.Fprintf(w, "queue owners\tsee leasemq group offsets %s\n", g.Name)
	}
	if g.Dead > 0 {
		fmt.Fprintf(w, "dead letters\t%d, see leasemq dlq list --group %s\n", g.Dead, g.Name)
	}
	sessions := newTable("SESSION", "CONSUMER", "CLIENT", "LEASES", "SILENT", "STALLED?")
	for _, s := range g.Sessions {
		sessions.add(s.Session, escaped(s.ConsumerID), escaped(s.ClientInfo), s.Leases, time.Duration(s.SilentMs)*time.Millisecond,
			optional{shownTime(time.Duration(s.StalledMs) * time.Millisecond), s.StalledMs > 0})
	}
	fmt.Fprintln(w)
	sessions.write(w)
	leftOff(w, g.SessionsLeftOff)
	if len(g.Topics) > 0 {
		showTopics(w, g.Topics)
		g.explainHoldups(w)
		g.adviseOnKeys(w)
		g.explainSubscriptions(w)
	}
	fmt.Fprintln(w, "\nTOPIC\tQUEUE\tNEXT\tEND\tLEASED\tREQUEUED\tDONE\tSKIPPED\tDROPPED\tDEAD")
	for _, c := range g.Cursors {
		dead := fmt.Sprint(c.Dead)
		if c.deadUnknown {
			dead = "?"
		}
		fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\t%d\t%d\t%d\t%d\t%s\n",
			c.Topic, c.Queue, c.Next, c.End, c.Leased, c.Waiting, c.Settled, c.Skipped, c.Dropped, dead)
	}
	leftOff(w, g.CursorsLeftOff)
}

// explainHoldups prints why the backlog of the group does not start.
func (g *groupShown) explainHoldups(w io.Writer) {
	if len(g.holdups)+len(g.UnwantedTags) > 0 {
		fmt.Fprintln(w)
	}
	for _, x := range g.UnwantedTags {
		if x.Tag == "" {
			fmt.Fprintf(w, "No running worker takes the jobs of %s that have no tag. They wait for one", x.Topic)
		} else {
			fmt.Fprintf(w, "No running worker has the tag %q of %s. Its jobs wait for one", x.Tag, x.Topic)
		}
		if g.Rules.Ordered {
			fmt.Fprint(w, ", and block their order keys")
		}
		fmt.Fprintf(w, ": see leasemq task list --group %s\n", g.Name)
	}
	for _, h := range g.holdups {
		fmt.Fprintf(w, "Held up by %s: %s\n", h.Name, h.Text)
	}
}

// manyForOneKey is the number of messages blocked on a single order key that suggests a mistake.
const manyForOneKey = 100

// adviseOnKeys prints a hint if a topic has no ready messages and many that are blocked on one order key. More workers
// do not help in that case.
func (g *groupShown) adviseOnKeys(w io.Writer) {
	for i := range g.Topics {
		if x := &g.Topics[i]; x.HeldKeys == 1 && x.ForKeys >= manyForOneKey && x.Ready == 0 {
			fmt.Fprintf(w,
				"\nAll %d blocked messages of %s have one order key, so more workers do not help: see leasemq "+
					"group keys %s.\n",
				x.ForKeys, x.Topic, g.Name)
		}
	}
}

func leftOff(w io.Writer, n uint32) {
	if n > 0 {
		fmt.Fprintf(w, "... and %d more\n", n)
	}
}
