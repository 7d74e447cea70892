package top

import (
	"context"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	tea "charm.land/bubbletea/v2"
	"github.com/charmbracelet/x/ansi"
)

// viewer drives a screen without a terminal. It delivers messages and runs commands as a tea.Program would.
type viewer struct {
	t    *testing.T
	s    *screen
	msgs chan tea.Msg
	over atomic.Bool // commands are not run any more
	runs sync.WaitGroup

	ask       func(context.Context, Question) (*Look, error)
	questions []Question
	quit      bool
}

// watch runs body with a viewer whose polls are answered by ask. It runs in a synctest bubble, whose clock starts at
// midnight.
func watch(t *testing.T, o Options, ask func(context.Context, Question) (*Look, error), body func(v *viewer)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		v := &viewer{t: t, ask: ask, msgs: make(chan tea.Msg, 100)}
		o.Addr, o.Every, o.Timeout = "127.0.0.1:7650", 2*time.Second, 10*time.Second
		o.Ask = func(ctx context.Context, q Question) (*Look, error) {
			v.questions = append(v.questions, q)
			return v.ask(ctx, q)
		}
		if o.Reach == nil {
			o.Reach = func(context.Context) error { return syscall.ECONNREFUSED }
		}
		first, err := ask(ctx, Question{Group: o.Group})
		if err != nil {
			t.Fatal(err)
		}
		v.s = newScreen(ctx, o, first)
		v.do(v.s.Init())
		body(v)
		cancel()
		v.over.Store(true)
		v.runs.Wait()
	})
}

func (v *viewer) do(cmd tea.Cmd) {
	if cmd == nil || v.over.Load() {
		return
	}
	v.runs.Go(func() {
		switch msg := cmd().(type) {
		case tea.BatchMsg:
			for _, cmd := range msg {
				v.do(cmd)
			}
		default:
			v.msgs <- msg
		}
	})
}

func (v *viewer) give(msg tea.Msg) {
	if _, is := msg.(tea.QuitMsg); is {
		v.quit = true
		return
	}
	_, cmd := v.s.Update(msg)
	v.do(cmd)
	v.check()
}

// pass advances the clock by d.
func (v *viewer) pass(d time.Duration) {
	for end := time.After(d); ; {
		select {
		case msg := <-v.msgs:
			v.give(msg)
		case <-end:
			for synctest.Wait(); len(v.msgs) > 0; synctest.Wait() { // what is due at the same moment
				v.give(<-v.msgs)
			}
			return
		}
	}
}

var named = map[string]rune{
	"up": tea.KeyUp, "down": tea.KeyDown, "pgdown": tea.KeyPgDown, "pgup": tea.KeyPgUp, "home": tea.KeyHome, "end": tea.KeyEnd, "enter": tea.KeyEnter, "esc": tea.KeyEscape,
	"tab": tea.KeyTab, "backspace": tea.KeyBackspace,
}

// press presses the keys in order, and waits for the polls that they start.
func (v *viewer) press(keys ...string) {
	for _, k := range keys {
		msg := tea.KeyPressMsg{Text: k, Code: []rune(k)[0]}
		if code, is := named[k]; is {
			msg = tea.KeyPressMsg{Code: code}
		} else if k == "ctrl+c" {
			msg = tea.KeyPressMsg{Code: 'c', Mod: tea.ModCtrl}
		}
		v.give(msg)
		v.pass(time.Millisecond)
	}
}

// text returns the screen as the user sees it.
func (v *viewer) text() string {
	lines := strings.Split(ansi.Strip(v.s.View().Content), "\n")
	for i := range lines {
		lines[i] = strings.TrimRight(lines[i], " ")
	}
	return strings.Join(lines, "\n") + "\n"
}

// check verifies that the screen fits the terminal, and contains nothing that moves the cursor.
func (v *viewer) check() {
	v.t.Helper()
	content := v.s.View().Content
	lines := strings.Split(content, "\n")
	if len(lines) != max(v.s.height, 1) {
		v.t.Fatalf("%d lines in a terminal of %d:\n%s", len(lines), v.s.height, content)
	}
	for _, line := range lines {
		if ansi.StringWidth(line) > v.s.width {
			v.t.Fatalf("%d cells in a terminal of %d: %q", ansi.StringWidth(line), v.s.width, line)
		}
		for _, r := range ansi.Strip(line) {
			if r < ' ' || r >= 0x7f && r < 0xa0 {
				v.t.Fatalf("%q in %q", r, line)
			}
		}
	}
	for _, sequence := range strings.Split(content, "\x1b")[1:] {
		if end := strings.IndexFunc(sequence, func(r rune) bool { return r >= '@' && r != '[' }); sequence[0] != '[' || sequence[end] != 'm' {
			v.t.Fatalf("%q does more than colour", sequence[:end+1])
		}
	}
}

// shows compares the screen with a file of testdata.
func (v *viewer) shows(name string) {
	v.t.Helper()
	path, got := "testdata/"+name+".txt", v.text()
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			v.t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(path)
	if err != nil {
		v.t.Fatal(err)
	}
	if got != string(want) {
		v.t.Errorf("%s: the screen is\n%s\nand should be\n%s(go test ./internal/admin/top -update writes it)", name, got, want)
	}
}

// says checks that the status line contains text.
func (v *viewer) says(text string) {
	v.t.Helper()
	if line := ansi.Strip(v.s.status()); !strings.Contains(line, text) {
		v.t.Errorf("it says %q, not %q", line, text)
	}
}
