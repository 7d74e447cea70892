package console

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"time"
)

// chromium is a browser that takes commands of the DevTools protocol over a pipe. The tests use no library for this,
// because go.mod would then raise that library's version in the programs that import the client.
type chromium struct {
	process  *exec.Cmd
	profile  string
	commands *os.File
	exited   chan struct{}

	mu      sync.Mutex
	lastID  int
	waiting map[int]chan devtoolsMessage // by the id of the command

	listeners sync.Map // from a tab's session to a func(devtoolsMessage), which must not block
}

// object is a JSON object.
type object = map[string]any

// devtoolsMessage is the answer to the command ID, or the event Method.
type devtoolsMessage struct {
	ID             int
	SessionID      string
	Method         string
	Params, Result json.RawMessage
	Error          *refusedCommand
}

type refusedCommand struct{ Message, Data string }

func (r *refusedCommand) Error() string { return r.Message + " " + r.Data }

// findChromium returns the path of the browser, or "" if none is installed.
func findChromium() string {
	// The headless shell needs a quarter of the CPU time of a whole browser. Debian's script for it in /usr/bin is
	// bypassed, because killing that script would leave the browser running.
	for _, name := range []string{
		"/usr/lib/chromium/chromium-headless-shell", "chrome-headless-shell", "chromium", "google-chrome", "chromium-browser",
	} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	return ""
}

// startChromium starts a browser, which exits by itself when this process ends and the pipe closes.
func startChromium(path string) (*chromium, error) {
	profile, profileErr := os.MkdirTemp("", "chromium")
	input, commands, inputErr := os.Pipe()
	answers, output, outputErr := os.Pipe()
	if err := errors.Join(profileErr, inputErr, outputErr); err != nil {
		return nil, err
	}
	defer input.Close()
	defer output.Close()
	process := exec.Command(path, "--headless", "--remote-debugging-pipe", "--user-data-dir="+profile, "--no-first-run",
		"--hide-scrollbars", "--disable-gpu", "--disable-dev-shm-usage", "--disable-extensions", "--force-color-profile=srgb",
		"--disable-background-networking", "--disable-component-update", "--password-store=basic", "--use-mock-keychain",
		"--disable-background-timer-throttling", "--disable-backgrounding-occluded-windows",
		"--disable-renderer-backgrounding", "--disable-ipc-flooding-protection")
	if os.Geteuid() == 0 {
		process.Args = append(process.Args, "--no-sandbox") // it does not start as root with one
	}
	process.ExtraFiles = []*os.File{input, output}
	if err := process.Start(); err != nil {
		return nil, err
	}
	c := &chromium{
		process: process, profile: profile, commands: commands,
		exited: make(chan struct{}), waiting: map[int]chan devtoolsMessage{},
	}
	go c.read(answers)
	return c, nil
}

func (c *chromium) stop() {
	c.process.Process.Kill()
	c.process.Wait()
	os.RemoveAll(c.profile)
}

func (c *chromium) read(answers *os.File) {
	defer close(c.exited)
	for r := bufio.NewReader(answers); ; {
		text, err := r.ReadBytes(0)
		var m devtoolsMessage
		if err != nil || json.Unmarshal(text[:len(text)-1], &m) != nil {
			return
		}
		c.mu.Lock()
		answer := c.waiting[m.ID]
		delete(c.waiting, m.ID)
		c.mu.Unlock()
		if answer != nil {
			answer <- m
		} else if listen, ok := c.listeners.Load(m.SessionID); ok {
			listen.(func(devtoolsMessage))(m)
		}
	}
}

// call sends a command to the tab of a session, or without a session to the browser. The result may be nil.
func (c *chromium) call(session, method string, params object, result any) error {
	answer := make(chan devtoolsMessage, 1)
	c.mu.Lock()
	c.lastID++
	id := c.lastID
	c.waiting[id] = answer
	c.mu.Unlock()
	text, err := json.Marshal(struct {
		ID        int    `json:"id"`
		SessionID string `json:"sessionId,omitempty"`
		Method    string `json:"method"`
		Params    object `json:"params,omitempty"`
	}{id, session, method, params})
	if err != nil {
		return err
	}
	if _, err := c.commands.Write(append(text, 0)); err != nil {
		return err
	}
	select {
	case m := <-answer:
		if m.Error != nil {
			return fmt.Errorf("%s: %w", method, m.Error)
		}
		if result == nil {
			return nil
		}
		return json.Unmarshal(m.Result, result)
	case <-c.exited:
		return fmt.Errorf("%s: the browser has exited", method)
	case <-time.After(5 * patience): // one command can show a hundred pages
		return fmt.Errorf("%s: the browser does not answer", method)
	}
}
