// Package manifest implements "leasemq apply" and "leasemq export". A manifest is a YAML file that describes topics,
// groups, their bindings, schedules, and the rights and limits of users.
//
// Applying has three steps: Parse checks the file, NewPlan compares it with a broker, and Plan.Apply makes the changes.
// Whatever the file does not mention stays as it is, unless schedules are pruned. The keys for rules and limits come
// from the tables in package protocol, so a new row there needs no code here.
package manifest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/config/configfile"
	"github.com/leasemq/leasemq/internal/text/plaintext"
	"github.com/leasemq/leasemq/protocol"
)

// Manifest is a parsed file.
type Manifest struct {
	file   string
	syntax Syntax
	topics []topic
	groups []group
	users  []user

	schedules []schedule
}

// entry is the name of an object, and its place in the file.
type entry struct {
	name string
	line int
}

type topic struct {
	entry
	queues      uint16 // 0: not mentioned
	uniqueKeyMs uint32 // 0: not mentioned
	rules       []protocol.TopicRuleValue
}

type group struct {
	entry
	rules    protocol.GroupRules // as in an update: a zero field is not mentioned
	named    protocol.GroupRules // rules without the values of the profile
	bindings []binding
	keys     []orderKey
}

// binding has the name of its topic.
type binding struct {
	entry
	tags    []string // sorted; none: every message
	hasTags bool     // the tags are the operator's; otherwise they apply only to a new binding, and workers may add more
}

type user struct {
	entry
	rights    []protocol.UserRight
	hasRights bool
	limits    []protocol.UserLimit
}

// Syntax has the parsers and defaults of the command line, so that a value in the file means what it means in a flag.
type Syntax struct {
	// GroupRule returns the value that an update of the group has for the text.
	GroupRule func(rule *protocol.Rule, text string) (uint64, error)
	UserLimit func(nameAndValue string) (protocol.UserLimit, error)
	Duration  func(string) (time.Duration, error)
	Size      func(string) (int64, error)
	// CheckTags refuses tags that are probably meant as a list or a pattern.
	CheckTags     func([]string) error
	DefaultQueues uint16
}

// Broker is a connection to the broker that is compared, changed or exported.
type Broker struct {
	Client *client.Client
	// User is the name that Client has logged in with, if it is known.
	User string
	// Timeout limits each step, such as reading or changing one group.
	Timeout time.Duration
}

// within runs one step.
func (b Broker) within(ctx context.Context, step func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, b.Timeout)
	defer cancel()
	return step(ctx)
}

// InvalidError lists the mistakes of a file, or the reasons why it does not fit a broker. Nothing has been changed.
type InvalidError struct {
	File     string
	Mistakes []configfile.Mistake
}

func (e *InvalidError) Error() string {
	lines := []string{"nothing was changed, because the file has mistakes:"}
	for i, m := range e.Mistakes {
		if i == configfile.MaxMistakes {
			lines = append(lines, fmt.Sprintf("and %d more", len(e.Mistakes)-i))
			break
		}
		lines = append(lines, fmt.Sprintf("  %s:%d: %s", e.File, m.Line, plaintext.Escape(configfile.Shorten(m.Text))))
	}
	return strings.Join(lines, "\n")
}

// mistakes collects what is wrong with a file.
type mistakes []configfile.Mistake

func (m *mistakes) add(line int, format string, args ...any) {
	*m = append(*m, configfile.Mistake{Line: line, Text: fmt.Sprintf(format, args...)})
}

func (m mistakes) err(file string) error {
	if len(m) == 0 {
		return nil
	}
	slices.SortStableFunc(m, func(a, b configfile.Mistake) int { return a.Line - b.Line })
	return &InvalidError{file, m}
}
