package top

import (
	"fmt"
	"slices"
	"strings"
	"time"

	tea "charm.land/bubbletea/v2"
	"charm.land/lipgloss/v2"
	"github.com/charmbracelet/x/ansi"

	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/text/plaintext"
)

// The styles use only the 16 ANSI colours, for which every terminal theme has readable shades.
var (
	plain    = lipgloss.NewStyle()
	heading  = lipgloss.NewStyle().Bold(true)
	selected = lipgloss.NewStyle().Reverse(true)
	old      = lipgloss.NewStyle().Faint(true)
	warning  = lipgloss.NewStyle().Foreground(lipgloss.Yellow)
	bad      = lipgloss.NewStyle().Foreground(lipgloss.Red).Bold(true)
)

func (s *screen) View() tea.View {
	v := tea.NewView(strings.Join(s.text(), "\n"))
	v.AltScreen = true
	return v
}

// text renders the screen's lines. They never exceed the terminal's size.
func (s *screen) text() []string {
	lines := []string{s.title()}
	if s.help {
		lines = append(lines, "")
		for _, k := range explained() {
			lines = append(lines, fmt.Sprintf("  %-12s %s", k.name, k.does))
		}
		return s.fit(lines, "any key: back")
	}
	lines = append(lines, s.headerLines()...)
	status := s.status()
	lines = append(lines, status)
	if s.open {
		facts, listed := s.table().details()
		if !listed {
			lines = append(lines, warning.Render(
				"  this row is no longer in the list; these are its last known values"))
		}
		return s.fit(append(lines, s.facts(facts)...), "Esc back  Space stop  q quit")
	}
	if !s.gone {
		lines = append(lines, s.table().lines(s.width, s.height-len(lines)-1)...)
	}
	foot := "Enter open  s sort  / filter  Space stop  ? keys  q quit"
	if s.group != "" {
		foot = "Tab list  Esc back  " + foot
	}
	return s.fit(lines, foot)
}

// fit pads or cuts the lines to the terminal's size, and puts foot into the last line.
func (s *screen) fit(lines []string, foot string) []string {
	for len(lines) < s.height-1 {
		lines = append(lines, "")
	}
	lines = append(lines[:max(s.height-1, 0)], old.Render(foot))
	for i := range lines {
		lines[i] = ansi.Truncate(lines[i], s.width, "")
	}
	return lines
}

// rows returns how many lines are available for the table's rows.
func (s *screen) rows() int { return s.height - len(s.headerLines()) - 3 }

func (s *screen) title() string {
	left := heading.Render("leasemq top") + "  " + s.Addr
	if s.work.draining() {
		left += "  " + warning.Render("DRAINING")
	}
	if s.group != "" {
		left += "  " + heading.Render(s.group)
	}
	every := max(s.Every, s.cost*(1+restShare)).Round(100 * time.Millisecond)
	right := fmt.Sprintf("every %v  %s", every, s.now.Format(time.TimeOnly))
	return left + strings.Repeat(" ", max(s.width-ansi.StringWidth(left)-len(right), 2)) + right
}

// metric is a named value in the screen's header.
type metric struct {
	name, value string
	style       lipgloss.Style
}

const metricCells = 20 // four fit into 80 columns

// headerLines renders the metrics, as many per line as fit, followed by the cluster's line and the warnings.
func (s *screen) headerLines() (lines []string) {
	list := s.work.metrics()
	if s.group != "" {
		list = s.work.Of(s.group).metrics()
	}
	perLine := max(s.width/metricCells, 1)
	for i, f := range list {
		if i%perLine == 0 {
			lines = append(lines, "")
		}
		space := strings.Repeat(" ", max(metricCells-3-len(f.name)-ansi.StringWidth(f.value), 1))
		style := f.style
		if s.stale() {
			style = old
		}
		lines[len(lines)-1] += " " + f.name + space + style.Render(f.value) + "  "
	}
	lines = append(lines[:min(len(lines), max(s.height/4, 1))], s.work.clusterLine()...)
	lines = append(lines, s.failingWarning()...)
	lines = append(lines, s.holdupWarning()...)
	return append(lines, s.work.unreadWarning()...)
}

func alarm(style lipgloss.Style, when bool) lipgloss.Style {
	if when {
		return style
	}
	return plain
}

// draining reports whether "leasemq broker drain" has stopped deliveries.
func (w *Work) draining() bool { return w.Look.Stats["drain_left_ms"] > 0 }

func (w *Work) metrics() []metric {
	stats := w.Look.Stats
	disk, full := "-", stats["disk_reserve_short"] > 0
	switch {
	case full:
		disk = "FULL"
	case stats["disk_left"] > 0:
		disk = size(stats["disk_left"])
	}
	return []metric{
		{"sent/s", w.Sent.String(), plain}, {"delivered/s", w.Delivered.String(), plain}, {"done/s", w.Done.String(), plain},
		{"failed/s", w.Failed.String(), alarm(bad, w.Failed > 0)},
		{"ready", fmt.Sprint(w.Ready), plain}, {"leased", fmt.Sprint(w.leased), plain},
		{"retrying", fmt.Sprint(w.Later), alarm(warning, w.Later > 0)},
		{"dead", fmt.Sprint(w.dead), alarm(bad, w.dead > 0)},
		{"delayed", fmt.Sprint(w.delayed), plain}, {"oldest", span(w.Oldest), alarm(warning, w.Oldest >= behind)}, {"consumers", fmt.Sprint(w.consumers), plain},
		{"disk left", disk, alarm(bad, full)},
	}
}

func (g *Group) metrics() []metric {
	if g == nil {
		return nil
	}
	paused := "no"
	if g.Paused {
		if paused = "yes"; g.PauseLeft > 0 {
			paused = span(g.PauseLeft)
		}
	}
	retrying := summary.Retrying(&g.Backlog)
	held := metric{"leased", fmt.Sprint(g.Leased), plain}
	later := metric{"retrying", fmt.Sprint(retrying), alarm(warning, retrying > 0)}
	if g.Assigned { // an assigned group has no leases
		held, later = metric{"queues", "assigned", plain}, metric{"consumers", fmt.Sprint(g.Consumers), plain}
	}
	list := []metric{
		{"in/s", g.In.String(), plain}, {"done/s", g.Done.String(), plain}, {"oldest", span(g.Oldest), alarm(warning, g.Oldest >= behind)},
		{"paused", paused, alarm(warning, g.Paused)},
		{"ready", bound(g.Ready, g.Filtered), plain}, held, later,
		{"dead", fmt.Sprint(g.Dead), alarm(bad, g.Dead > 0)},
	}
	if g.ForKeys > 0 {
		list = append(list, metric{"blocked", fmt.Sprint(g.ForKeys), plain})
	}
	if g.Suspended > 0 {
		list = append(list, metric{"suspended", fmt.Sprint(g.Suspended), plain})
	}
	if g.failures > 0 {
		list = append(list, metric{"failed/s", g.Failed.String(), alarm(bad, g.Failed > 0)})
	}
	return list
}

// failingWarning returns a line about the task that fails most, or else about the failing group with the most retrying
// jobs, or nothing. The line needs no colour, and does not depend on how the table is sorted.
func (s *screen) failingWarning() []string {
	if tasks := s.work.Look.FailingTasks; len(tasks) > 0 {
		text := fmt.Sprintf(" FAILING: task %s since %s", plaintext.Escape(tasks[0].Name), tasks[0].FailingSince.Format("15:04"))
		if len(tasks) > 1 {
			text += fmt.Sprintf(" and %d more", len(tasks)-1)
		}
		return []string{bad.Render(text) + "  see: " + s.command("task list")}
	}
	var worst *Group
	others := -1
	for _, g := range s.work.Groups {
		if g.failing() && (s.group == "" || s.group == g.Group) {
			if others++; worst == nil || summary.Retrying(&g.Backlog) > summary.Retrying(&worst.Backlog) {
				worst = g
			}
		}
	}
	if worst == nil {
		return nil
	}
	text := fmt.Sprintf(" FAILING: %s (%d retrying)", worst.Group, summary.Retrying(&worst.Backlog))
	if others > 0 {
		text += fmt.Sprintf(" and %d more", others)
	}
	return []string{bad.Render(text) + "  see: " + s.command("retry list")}
}

// shownHeldUp is how many groups the line about holdups names.
const shownHeldUp = 2

// holdupWarning explains what holds up the open group. In the overview it names the groups with the largest backlogs
// that are held up.
func (s *screen) holdupWarning() (lines []string) {
	holdups := func(g *Group) []summary.Holdup { return summary.Holdups(&g.Backlog) }
	if s.group != "" {
		if g := s.work.Of(s.group); g != nil {
			for _, h := range holdups(g) {
				lines = append(lines, warning.Render(" HELD UP by "+h.Name+": ")+h.Text)
			}
		}
		return lines
	}
	groups := slices.DeleteFunc(slices.Clone(s.work.Groups), func(g *Group) bool { return len(holdups(g)) == 0 })
	if len(groups) == 0 {
		return nil
	}
	slices.SortStableFunc(groups, descending(func(g *Group) uint64 { return g.Ready + g.ForKeys }))
	var names []string
	for _, g := range groups[:min(len(groups), shownHeldUp)] {
		names = append(names, fmt.Sprintf("%s (%s)", g.Group, summary.Names(holdups(g))))
	}
	if more := len(groups) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return []string{warning.Render(" HELD UP: " + strings.Join(names, ", "))}
}

// shownUnread is how many unread topics the warning names.
const shownUnread = 3

// unreadWarning returns a line about the topics that no group reads, or nothing.
func (w *Work) unreadWarning() []string {
	unread := w.Look.Unread
	if len(unread) == 0 {
		return nil
	}
	var names []string
	for _, t := range unread[:min(len(unread), shownUnread)] {
		names = append(names, fmt.Sprintf("%s (%d)", t.Topic, t.Messages))
	}
	if more := len(unread) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return []string{warning.Render(" unread, no group is bound: " + strings.Join(names, ", "))}
}

// size formats a number of bytes with a binary unit.
func size(n uint64) string {
	const units = "KMGTPE"
	x, unit := float64(n)/1024, 0
	for ; x >= 1024 && unit < len(units)-1; unit++ {
		x /= 1024
	}
	return fmt.Sprintf("%.1f %ciB", x, units[unit])
}

// facts renders pairs of names and values. It wraps long values, and ends the wrapped lines of a command with a
// backslash so that a shell accepts them.
func (s *screen) facts(facts [][2]string) (lines []string) {
	const name = 14
	for _, f := range facts {
		more := ""
		if strings.HasPrefix(f[1], "leasemq ") {
			more = " \\"
		}
		value := strings.Split(ansi.Wrap(f[1], max(s.width-name-len(more), 10), " "), "\n")
		for i, part := range value {
			if i < len(value)-1 {
				part = strings.TrimRight(part, " ") + more
			}
			lines = append(lines, fmt.Sprintf("  %-*s%s", name-2, f[0], part))
			f[0] = ""
		}
	}
	return lines
}
