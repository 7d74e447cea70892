package locator

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
)

// TestScenarios runs the files that testdata/README.md describes.
func TestScenarios(t *testing.T) {
	datadriven.Walk(t, "testdata/scenarios", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			var s scenario
			simulate(t, func(_ *testing.T, n *network) {
				s.network = n
				for line := range strings.Lines(d.Input) {
					if err := s.execute(strings.TrimSpace(line)); err != nil {
						fmt.Fprintf(&s.output, "%s: %v\n", strings.TrimSpace(line), err)
					}
				}
			})
			return s.output.String()
		})
	})
}

// phrase maps a part of a log line or an error to its summary in a scenario's output.
type phrase struct{ part, summary string }

var (
	warnings = []phrase{
		{"moving to another cluster", "warns of a move"},
		{"too few addresses", "warns that the choice is unconfirmed"},
		{"is final", "warns that the move is final"},
	}
	advice = []phrase{
		{"to move at once", "the error says how to move at once"},
		{"a promoted standby", "the error names the standby"},
	}
)

type scenario struct {
	network  *network
	locator  *Locator
	isActive bool
	logBytes int // how much of the log the output has covered
	output   strings.Builder
}

func (s *scenario) execute(line string) error {
	n, words := s.network, strings.Fields(line)
	if names, description, ok := strings.Cut(line, ":"); ok {
		to, err := parseNode(strings.Fields(description))
		n.set(to, strings.Fields(names)...)
		return err
	}
	switch words[0] {
	case "list":
		s.locator = n.locator(words[1:]...)
	case "name":
		n.nameFunc(words[1], func(context.Context) ([]string, error) {
			if words[2] == "missing" || words[2] == "failing" {
				return nil, &net.DNSError{IsNotFound: words[2] == "missing"}
			}
			return words[2:], nil
		})
	case "disconnect":
		n.disconnect()
	case "run":
		return s.run(words[1])
	case "skipped":
		s.printSkipped()
	default:
		return errors.New("unknown command")
	}
	return nil
}

func parseNode(words []string) (node, error) {
	if b := behavior(words[0]); slices.Contains([]behavior{stopped, unreachable, silent, closing}, b) {
		return node{behavior: b}, nil
	}
	role, ok := map[string]Role{"single": Single, "leader": Leader, "follower": Follower}[words[0]]
	if !ok {
		return node{}, errors.New("unknown state")
	}
	to := answers(role, strings.TrimSuffix(words[1], "unstated"))
	for _, word := range words[2:] {
		key, value, _ := strings.Cut(word, "=")
		field := map[string]*uint32{"epoch": &to.broker.Epoch, "site": &to.broker.Site}[key]
		if _, err := fmt.Sscan(value, field); err != nil {
			return to, err
		}
	}
	return to, nil
}

func (s *scenario) run(length string) error {
	d, err := time.ParseDuration(length)
	if err != nil {
		return err
	}
	if !s.isActive {
		s.isActive = true
		s.network.keepConnected(s.locator)
	}
	at, failure := s.network.nodeAfter(d)
	facts := []string{"at " + at}
	if at == "" {
		facts = append([]string{"not connected"}, summarize(fmt.Sprint(failure), advice)...)
	}
	log := s.network.log.String()
	facts = append(facts, summarize(log[s.logBytes:], warnings)...)
	s.logBytes = len(log)
	fmt.Fprintf(&s.output, "%s: %s\n", length, strings.Join(facts, "; "))
	return nil
}

func summarize(text string, phrases []phrase) (summaries []string) {
	for line := range strings.Lines(text) {
		for _, p := range phrases {
			if strings.Contains(line, p.part) {
				summaries = append(summaries, p.summary)
			}
		}
	}
	return summaries
}

func (s *scenario) printSkipped() {
	n := s.network
	n.mu.Lock()
	defer n.mu.Unlock()
	var nodes []string
	for line := range strings.Lines(n.log.String()) {
		if strings.Contains(line, "ignoring a broker") {
			nodes = append(nodes, n.nodeIn(line))
		}
	}
	slices.Sort(nodes)
	fmt.Fprintln(&s.output, "skipped:", strings.Join(nodes, " "))
}
