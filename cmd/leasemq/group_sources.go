package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// handBackFlag is the flag --hand-back of "group update".
type handBackFlag struct {
	typed []string
	rules protocol.RuleSet
}

func (f *handBackFlag) String() string { return strings.Join(f.typed, ",") }
func (f *handBackFlag) Type() string   { return "rules" }

func (f *handBackFlag) Set(list string) error {
	for flag := range strings.SplitSeq(list, ",") {
		switch x := protocol.RuleWithFlag(flag); {
		case flag == "all":
			f.rules = ^protocol.RuleSet(0)
		case x == nil:
			return fmt.Errorf("%.40q is not a rule; name one as its flag does, such as max-rate, or write all", flag)
		case flag == "pause", flag == "from", flag == "assigned":
			return fmt.Errorf("workers never change the rule %s", flag)
		default:
			f.rules |= 1 << x.Number
		}
		f.typed = append(f.typed, flag)
	}
	return nil
}

// sourcesShown has the source of each rule in "group show", by the rule's flag with underscores.
type sourcesShown map[string]string

func showSources(sources plumbing.Sources) sourcesShown {
	shown := sourcesShown{}
	for number, source := range sources {
		if x := protocol.RuleNumbered(number); x != nil {
			shown[strings.ReplaceAll(x.Flag, "-", "_")] = source.String()
		}
	}
	return shown
}

// text lists the rules by source. It omits those that have their default.
func (s sourcesShown) text(w io.Writer) {
	for _, line := range []struct {
		source protocol.Source
		label  string
	}{
		{protocol.SourceOperator, "set by an operator"},
		{protocol.SourceWorkers, "declared by workers"},
		{protocol.SourceProfile, "from the workers' profile"},
		{protocol.SourceHandedBack, "handed back to workers"},
		{protocol.SourceStored, "stored unless workers declare it"},
	} {
		var flags []string
		for i := range protocol.Rules {
			if flag := protocol.Rules[i].Flag; s[strings.ReplaceAll(flag, "-", "_")] == line.source.String() {
				flags = append(flags, flag)
			}
		}
		if len(flags) > 0 {
			fmt.Fprintf(w, "%s\t%s\n", line.label, strings.Join(flags, ", "))
		}
	}
}
