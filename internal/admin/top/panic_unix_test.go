//go:build unix

package top

import (
	"context"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	tea "charm.land/bubbletea/v2"
	"github.com/creack/pty"
	"golang.org/x/term"
)

// After a panic, the terminal is restored, so that the user can read the message and type.
func TestPanicLeavesTheTerminalAsItWas(t *testing.T) {
	terminal, line, err := pty.Open()
	if err != nil {
		t.Skipf("there are no pseudo terminals here: %v", err)
	}
	defer terminal.Close()
	before, err := term.GetState(int(line.Fd()))
	if err != nil {
		t.Fatal(err)
	}
	shown, written := make(chan struct{}), make(chan string)
	go func() {
		var text strings.Builder
		for buffer := make([]byte, 4096); ; {
			n, err := terminal.Read(buffer)
			before := strings.Contains(text.String(), "archive")
			if text.Write(buffer[:n]); !before && strings.Contains(text.String(), "archive") {
				close(shown)
			}
			if err != nil { // the other side is closed
				written <- text.String()
				return
			}
		}
	}()
	o := Options{Every: 10 * time.Millisecond, Timeout: time.Second, Ask: func(context.Context, Question) (*Look, error) {
		<-shown
		panic("no such luck")
	}}
	first, _ := shop(t.Context(), Question{})
	if err := Run(t.Context(), o, first, line, line); !errors.Is(err, tea.ErrProgramPanic) {
		t.Errorf("it ends with %v", err)
	}
	if after, err := term.GetState(int(line.Fd())); err != nil || !reflect.DeepEqual(after, before) {
		t.Errorf("the terminal was %+v and is %+v, %v", before, after, err)
	}
	line.Close()
	if text := <-written; !strings.Contains(text, "\x1b[?1049l") || strings.LastIndex(text, "\x1b[?25h") < strings.LastIndex(text, "\x1b[?25l") {
		t.Errorf("%q", text)
	}
}
