package top

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"

	tea "charm.land/bubbletea/v2"
	"github.com/charmbracelet/x/ansi"
)

// Run shows a broker in a terminal until somebody quits or ctx ends. The terminal is then as it was before. first is
// what the screen begins with. The error says why it ended: that of ctx, or of the terminal.
func Run(ctx context.Context, o Options, first *Look, in io.Reader, out io.Writer) error {
	asking, stop := context.WithCancel(ctx)
	defer stop()
	p := tea.NewProgram(newScreen(asking, o, first), tea.WithInput(in), tea.WithOutput(out), tea.WithoutSignalHandler())
	defer context.AfterFunc(ctx, p.Quit)()
	_, err := p.Run()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if errors.Is(err, tea.ErrProgramPanic) {
		return fmt.Errorf("the screen failed, and the terminal was restored: %w", err)
	}
	return err
}

// Print writes what the screen would show, whole and as plain text.
func Print(w io.Writer, work *Work) error {
	s := &screen{work: *work, width: 80, height: 24, group: work.Look.Group}
	lines := s.figures()
	for i := range lines {
		lines[i] = ansi.Strip(lines[i])[1:]
	}
	if work.drained() {
		lines = append([]string{"DRAINING: no messages are delivered, so that the broker can be stopped", ""}, lines...)
	}
	table := func(t list) {
		lines = append(lines, "")
		for _, line := range t.lines(math.MaxInt32, math.MaxInt32) {
			lines = append(lines, ansi.Strip(line)[gap:]) // without the mark of the cursor
		}
	}
	if s.group == "" {
		groups := groupTable()
		groups.set(work.Groups)
		table(groups)
	} else {
		s.enter(s.group)
		s.leases.set(work.Look.Leases)
		s.consumers.set(work.Look.Sessions)
		s.failures.set(work.Look.Failures)
		table(s.leases)
		table(s.consumers)
		table(s.failures)
	}
	for i := range lines {
		lines[i] = strings.TrimRight(ansi.Strip(lines[i]), " ")
	}
	_, err := io.WriteString(w, strings.Join(lines, "\n")+"\n")
	return err
}
