package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestHelpBeginsWithExamplesThatWork(t *testing.T) {
	simulate(t, func(t *testing.T) {
		opening, _, _ := strings.Cut(leasemq(t, nil, "--help").stdout, "Usage:")
		var examples [][]string
		for _, line := range regexp.MustCompile(`(?m)^  leasemq (.*)#`).FindAllStringSubmatch(opening, -1) {
			examples = append(examples, regexp.MustCompile(`"[^"]*"|\S+`).FindAllString(line[1], -1))
		}
		if len(examples) != 3 {
			t.Fatalf("want three examples in:\n%s", opening)
		}
		b := newBroker(t)
		at(t, b, "", append(examples[0], "--help")...) // checks the flags without starting a second broker
		at(t, b, "", examples[1]...)
		wantAll(t, at(t, b, "", examples[2]...).stdout, "two coffees")
	})
}

func TestHelpListsCommandsByPurpose(t *testing.T) {
	t.Parallel()
	for _, c := range new(app).rootCommand().Commands() {
		if c.IsAvailableCommand() && c.GroupID == "" && !slices.Contains([]string{"completion", "version"}, c.Name()) {
			t.Errorf("the command %s is in no section of the help", c.Name())
		}
	}
}

func TestFormatsAndExitCodesAreHelpTopics(t *testing.T) {
	t.Parallel()
	overview := leasemq(t, nil, "--help").stdout
	for topic, text := range map[string]string{"values": valuesHelp, "exit-codes": exitHelp} {
		if !strings.Contains(overview, "leasemq "+topic) || strings.Contains(overview, text) {
			t.Errorf("the overview must name the topic %s without its text:\n%s", topic, overview)
		}
		for _, args := range [][]string{{"help", topic}, {topic}} {
			if r := leasemq(t, nil, args...); r.code != exitOK || strings.TrimSpace(r.stdout) != text {
				t.Errorf("%v: %+v", args, r)
			}
		}
	}
	fails(t, exitUsage, "did you mean exit-codes?", "help", "exitcodes")
}
