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

// Options say what the screen shows.
type Options struct {
	Addr    string        // of the broker, for people
	Group   string        // with which it begins; empty: all groups
	Every   time.Duration // between two looks
	Timeout time.Duration // of one look
	// Flags go behind the commands that it shows to people.
	Flags string
	Ask   func(context.Context, Question) (*Look, error)
	// Reach tries to connect, and says why that fails. It is called while there are no answers.
	Reach func(context.Context) error
}

// screen is the state of what is shown. Only Update changes it.
type screen struct {
	Options
	ctx           context.Context // ends what is asked for
	width, height int
	now           time.Time

	work   Work          // what the newest look has told
	asked  time.Time     // when the newest question was put
	waits  bool          // for its answer
	silent time.Time     // since when no question was answered; zero: the newest one was
	took   time.Duration // how long the newest look took
	cost   time.Duration // the shorter of the newest two looks: one alone may have waited for a broker that was away
	number int           // of the newest question: answers to others come too late
	cancel context.CancelFunc
	due    time.Time // when to ask next
	err    error     // why there was no answer the last time
	gone   bool      // the group that is shown does not exist
	tried  time.Time // when Reach was called last
	reach  string    // what it said

	group     string // empty: all groups are shown
	list      List   // of the group
	groups    *table[*Group]
	leases    *table[lease]
	consumers *table[session]
	failures  *table[kind]

	open    bool // everything about the chosen row is shown
	help    bool
	stopped bool
	typing  bool // a filter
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

// newScreen begins with a first look.
func newScreen(ctx context.Context, o Options, first *Look) *screen {
	s := &screen{Options: o, ctx: ctx, width: 80, height: 24, now: time.Now(), groups: groupTable()}
	s.enter(o.Group)
	s.due = s.now.Add(o.Every)
	s.show(first)
	return s
}

func (s *screen) Init() tea.Cmd { return s.wait() }

// wait is until the screen has to change: once a second, for the times that it shows, or for the next look.
func (s *screen) wait() tea.Cmd {
	next := min(time.Second, s.Every)
	if !s.waits && !s.stopped {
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
		if !s.waits && !s.stopped && !s.now.Before(s.due) {
			return s, tea.Batch(s.ask(), s.wait())
		}
		if s.away() && s.now.Sub(s.tried) >= slow {
			s.tried = s.now
			return s, tea.Batch(s.try, s.wait())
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

// ask puts the question that fits what is shown. The one before it is given up.
func (s *screen) ask() tea.Cmd {
	if s.cancel != nil {
		s.cancel()
	}
	ctx, cancel := context.WithTimeout(s.ctx, s.Timeout)
	s.number++
	if s.cancel, s.asked, s.waits = cancel, s.now, true; s.silent.IsZero() {
		s.silent = s.now
	}
	number, q := s.number, Question{Group: s.group, List: s.list, Order: leaseOrders[s.leases.order()]}
	return func() tea.Msg {
		defer cancel()
		look, err := s.Ask(ctx, q)
		return answer{number, look, err}
	}
}

// try finds out why there is no answer.
func (s *screen) try() tea.Msg {
	ctx, cancel := context.WithTimeout(s.ctx, slow)
	defer cancel()
	return reached{s.Reach(ctx)}
}

// restShare is how much longer than a look the time between two is at least, so that looking at very much work does not
// become work itself.
const restShare = 4

func (s *screen) answered(a answer) {
	if a.number != s.number {
		return
	}
	s.waits = false
	if s.gone = errors.Is(a.err, client.ErrGroupNotFound); s.gone {
		s.silent = time.Time{}
	}
	if s.err = a.err; a.err != nil {
		s.due = s.now.Add(min(s.Every, time.Second))
		return
	}
	s.cost = min(s.took, s.now.Sub(s.asked))
	s.silent, s.reach, s.took = time.Time{}, "", s.now.Sub(s.asked)
	s.due = s.asked.Add(max(s.Every, (1+restShare)*s.cost))
	s.show(a.look)
}

// show takes what a look has told into the tables.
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

// enter shows one group.
func (s *screen) enter(group string) {
	s.group, s.list, s.open, s.gone = group, Leases, false, false
	s.leases, s.consumers, s.failures = leaseTable(group, s.command), consumerTable(group, s.command), failureTable(group, s.command)
}

// command is a command line that people can copy.
func (s *screen) command(words ...string) string {
	return strings.TrimSpace("leasemq " + strings.Join(words, " ") + " " + s.Flags)
}

// table is the one that is shown.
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

// press does what a key is for.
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
			return s.ask()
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
			return s.ask()
		}
	case s.group != "" && is(keys.tab):
		return s.turn((s.list + 1) % Everything)
	case s.group != "" && is(keys.tabBack):
		return s.turn((s.list + Everything - 1) % Everything)
	case s.group != "" && len(k.Text) == 1 && k.Text >= "1" && k.Text <= "3":
		return s.turn(List(k.Text[0] - '1'))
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
	return s.ask()
}

// turn goes to another list of the group.
func (s *screen) turn(to List) tea.Cmd {
	s.endFilter()
	s.list = to
	return s.ask()
}

func (s *screen) back() tea.Cmd {
	switch {
	case s.open:
		s.open = false
	case s.filter != "":
		s.endFilter()
	case s.group != "":
		s.group, s.gone = "", false
		return s.ask()
	}
	return nil
}

func (s *screen) endFilter() { s.edit("") }

// edit changes the filter. Rows follow it as it is typed.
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
