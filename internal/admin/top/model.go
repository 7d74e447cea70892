package top

import (
	"context"
	"errors"
	"strings"
	"time"
	"unicode/utf8"

	tea "charm.land/bubbletea/v2"

	"github.com/leasemq/leasemq/client"
)

// Options configure the screen.
type Options struct {
	Addr    string        // the broker's address, for display
	Group   string        // the group to open first; empty for the list of groups
	Every   time.Duration // the interval between polls
	Timeout time.Duration // the time limit of one poll
	// Flags are appended to the commands that the screen suggests.
	Flags string
	Ask   func(context.Context, Question) (*Look, error)
	// Reach tries to connect and returns the error. It is called while polls get no answer, to find out why.
	Reach func(context.Context) error
}

// screen is the Bubble Tea model. Only Update changes it.
type screen struct {
	Options
	ctx           context.Context // cancels the polls
	width, height int
	now           time.Time

	work            Work          // the data of the latest polls
	asked           time.Time     // when the latest poll began
	polling         bool          // that poll is in flight
	unansweredSince time.Time     // since when polls have been unanswered; zero after an answer
	took            time.Duration // the duration of the last successful poll
	cost            time.Duration // the shorter of the last two polls, since one may include an outage
	number          int           // identifies the latest poll; answers to older ones are ignored
	cancel          context.CancelFunc
	due             time.Time // when to poll next
	err             error     // the error of the last poll
	gone            bool      // the open group no longer exists
	tried           time.Time // when Reach was last called
	reach           string    // its result, as text

	group     string // the open group; empty for the list of groups
	list      List   // the open list of that group
	groups    *table[*Group]
	leases    *table[lease]
	consumers *table[session]
	failures  *table[kind]

	open    bool // the details of the selected row are shown
	help    bool
	stopped bool
	typing  bool // the user is typing a filter
	filter  string
}

type (
	answer struct {
		number int
		look   *Look
		err    error
	}
	reached struct{ err error }
	tick    struct{}
)

// newScreen returns a screen that shows the sample first.
func newScreen(ctx context.Context, o Options, first *Look) *screen {
	s := &screen{Options: o, ctx: ctx, width: 80, height: 24, now: time.Now(), groups: groupTable()}
	s.enter(o.Group)
	s.due = s.now.Add(o.Every)
	s.show(first)
	return s
}

func (s *screen) Init() tea.Cmd { return s.wait() }

// wait schedules the next tick: when the next poll is due, or after at most a second to update the times shown.
func (s *screen) wait() tea.Cmd {
	next := min(time.Second, s.Every)
	if !s.polling && !s.stopped {
		next = max(min(next, s.due.Sub(s.now)), time.Millisecond)
	}
	return tea.Tick(next, func(time.Time) tea.Msg { return tick{} })
}

func (s *screen) Update(msg tea.Msg) (tea.Model, tea.Cmd) {
	s.now = time.Now()
	switch msg := msg.(type) {
	case tea.WindowSizeMsg:
		s.width, s.height = msg.Width, msg.Height
	case tick:
		if !s.polling && !s.stopped && !s.now.Before(s.due) {
			return s, tea.Batch(s.poll(), s.wait())
		}
		if s.stale() && s.now.Sub(s.tried) >= slow {
			s.tried = s.now
			return s, tea.Batch(s.probe, s.wait())
		}
		return s, s.wait()
	case reached:
		s.reach = reason(msg.err)
	case answer:
		s.answered(msg)
	case tea.KeyPressMsg:
		return s, s.press(msg)
	case tea.PasteMsg:
		if s.typing {
			s.edit(s.filter + msg.Content)
		}
	}
	return s, nil
}

// poll cancels any poll in flight, and starts one for the current view.
func (s *screen) poll() tea.Cmd {
	if s.cancel != nil {
		s.cancel()
	}
	ctx, cancel := context.WithTimeout(s.ctx, s.Timeout)
	s.number++
	if s.cancel, s.asked, s.polling = cancel, s.now, true; s.unansweredSince.IsZero() {
		s.unansweredSince = s.now
	}
	number, q := s.number, Question{Group: s.group, List: s.list, Order: leaseOrders[s.leases.order()]}
	return func() tea.Msg {
		defer cancel()
		look, err := s.Ask(ctx, q)
		return answer{number, look, err}
	}
}

// probe calls Reach to find out why polls get no answer.
func (s *screen) probe() tea.Msg {
	ctx, cancel := context.WithTimeout(s.ctx, slow)
	defer cancel()
	return reached{s.Reach(ctx)}
}

// restShare is the minimum pause between two polls, as a multiple of a poll's duration. It keeps the polls from adding
// much load to a busy broker.
const restShare = 4

func (s *screen) answered(a answer) {
	if a.number != s.number {
		return
	}
	s.polling = false
	if s.gone = errors.Is(a.err, client.ErrGroupNotFound); s.gone {
		s.unansweredSince = time.Time{}
	}
	if s.err = a.err; a.err != nil {
		s.due = s.now.Add(min(s.Every, time.Second))
		return
	}
	s.cost = min(s.took, s.now.Sub(s.asked))
	s.unansweredSince, s.reach, s.took = time.Time{}, "", s.now.Sub(s.asked)
	s.due = s.asked.Add(max(s.Every, (1+restShare)*s.cost))
	s.show(a.look)
}

// show updates the tables from a sample.
func (s *screen) show(l *Look) {
	s.work.Take(l)
	s.groups.set(s.work.Groups)
	if l.Group != "" {
		s.consumers.set(l.Sessions)
		switch l.List {
		case Leases:
			s.leases.set(l.Leases)
		case Failures:
			s.failures.set(l.Failures)
		}
	}
}

// enter opens a group, with empty tables.
func (s *screen) enter(group string) {
	s.group, s.list, s.open, s.gone = group, Leases, false, false
	s.leases, s.consumers, s.failures = leaseTable(group, s.command), consumerTable(group, s.command), failureTable(group, s.command)
}

// command returns a command line that the user can copy.
func (s *screen) command(words ...string) string {
	return strings.TrimSpace("leasemq " + strings.Join(words, " ") + " " + s.Flags)
}

// table returns the table that is shown.
func (s *screen) table() list {
	switch {
	case s.group == "":
		return s.groups
	case s.list == Consumers:
		return s.consumers
	case s.list == Failures:
		return s.failures
	}
	return s.leases
}

// press handles a keystroke.
func (s *screen) press(k tea.KeyPressMsg) tea.Cmd {
	is := func(b binding) bool { return b.is(k) }
	switch {
	case k.String() == "ctrl+c":
		return tea.Quit
	case is(keys.suspend):
		return tea.Suspend
	case s.typing:
		s.typed(k)
	case is(keys.quit):
		return tea.Quit
	case s.help:
		s.help = false
	case is(keys.help):
		s.help = true
	case is(keys.back):
		return s.back()
	case is(keys.stop):
		if s.stopped = !s.stopped; !s.stopped {
			return s.poll()
		}
	case s.open:
	case is(keys.filter):
		s.typing = true
	case is(keys.enter):
		return s.choose()
	case is(keys.sort), is(keys.sortBack):
		by := 1
		if is(keys.sortBack) {
			by = -1
		}
		if s.table().sort(by); s.table() == list(s.leases) {
			return s.poll()
		}
	case s.group != "" && is(keys.tab):
		return s.switchList((s.list + 1) % Everything)
	case s.group != "" && is(keys.tabBack):
		return s.switchList((s.list + Everything - 1) % Everything)
	case s.group != "" && len(k.Text) == 1 && k.Text >= "1" && k.Text <= "3":
		return s.switchList(List(k.Text[0] - '1'))
	default:
		s.move(is)
	}
	return nil
}

func (s *screen) move(is func(binding) bool) {
	page, all := max(s.rows()-1, 1), 1<<30
	for _, x := range []struct {
		key binding
		by  int
	}{{keys.up, -1}, {keys.down, 1}, {keys.pageUp, -page}, {keys.pageDown, page}, {keys.first, -all}, {keys.last, all}} {
		if is(x.key) {
			s.table().move(x.by)
			return
		}
	}
}

// choose opens the row at the cursor.
func (s *screen) choose() tea.Cmd {
	if s.group != "" {
		s.open = s.table().open()
		return nil
	}
	g, ok := s.groups.at()
	if !ok {
		return nil
	}
	s.endFilter()
	s.enter(g.Group)
	return s.poll()
}

// switchList shows another list of the open group.
func (s *screen) switchList(to List) tea.Cmd {
	s.endFilter()
	s.list = to
	return s.poll()
}

func (s *screen) back() tea.Cmd {
	switch {
	case s.open:
		s.open = false
	case s.filter != "":
		s.endFilter()
	case s.group != "":
		s.group, s.gone = "", false
		return s.poll()
	}
	return nil
}

func (s *screen) endFilter() { s.edit("") }

// edit sets the filter and applies it at once.
func (s *screen) edit(text string) {
	s.filter = text
	s.table().find(text)
}

func (s *screen) typed(k tea.KeyPressMsg) {
	switch k.String() {
	case "enter":
		s.typing = false
	case "esc":
		s.typing = false
		s.endFilter()
	case "backspace":
		_, size := utf8.DecodeLastRuneInString(s.filter)
		s.edit(s.filter[:len(s.filter)-size])
	case "ctrl+u":
		s.endFilter()
	default:
		s.edit(s.filter + k.Text)
	}
}
