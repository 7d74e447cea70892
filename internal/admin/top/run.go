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

// Run shows the broker in a terminal, starting with the sample first, until the user quits or ctx ends. It then
// restores the terminal. It returns the cause of ctx, an error of the terminal, or nil if the user quit.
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

// Print writes the screen's content once, as plain text and with all rows.
func Print(w io.Writer, work *Work) error {
	s := &screen{work: *work, width: 80, height: 24, group: work.Look.Group}
	lines := s.headerLines()
	for i := range lines {
		lines[i] = ansi.Strip(lines[i])[1:]
	}
	if work.draining() {
		lines = append([]string{"DRAINING: no messages are delivered, so that the broker can be stopped", ""}, lines...)
	}
	table := func(t list) {
		lines = append(lines, "")
		for _, line := range t.lines(math.MaxInt32, math.MaxInt32) {
			lines = append(lines, ansi.Strip(line)[gap:]) // strip the cursor's mark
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
