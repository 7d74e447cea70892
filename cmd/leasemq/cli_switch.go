package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// A switch takes a value only after "=". In "--replace false", the word false is therefore an argument, and the switch is
// on. Such a command line is refused if the word would only be a part of a text or a program's command line. Otherwise
// it gets a warning, because "send --wait true" and "work --until-empty true" may be meant as they are written.

// switchWords are the words that users write as the value of a switch.
var switchWords = map[string]bool{"true": true, "yes": true, "on": true, "1": true, "false": false, "no": false, "off": false, "0": false}

// textFrom has, for each command whose last arguments form one text or command line, the number of arguments before them.
var textFrom = map[string]int{"leasemq work": 0, "leasemq send": 0, "leasemq message search": 0, "leasemq schedule put": 1}

// strayValue is an argument that follows a switch and looks like its value.
type strayValue struct {
	flag, word string
	index      int // among the arguments of the command
}

// findStrayValue returns the first stray value of a command line, or nil. c is its command, whose flags are parsed.
func findStrayValue(c *cobra.Command, line []string) *strayValue {
	_, words, _ := c.Root().Find(line)
	var before *pflag.Flag // the switch that the previous word has set
	for i, index := 0, 0; i < len(words) && words[i] != "--"; i++ {
		word := words[i]
		if len(word) > 1 && word[0] == '-' {
			if before = flagWithoutValue(c.Flags(), word); before != nil && before.NoOptDefVal == "" {
				before = nil
				i++ // the next word is the flag's value
			}
			continue
		}
		if _, isValue := switchWords[strings.ToLower(word)]; isValue && before != nil {
			return &strayValue{flag: before.Name, word: word, index: index}
		}
		if slices.Equal(words[i:], c.Flags().Args()[min(index, c.Flags().NArg()):]) { // as after the program of "work"
			return nil
		}
		before = nil
		index++
	}
	return nil
}

// flagWithoutValue returns the flag that a word such as "--topic" or "-o" names. It returns nil if the word also has a value.
func flagWithoutValue(flags *pflag.FlagSet, word string) *pflag.Flag {
	if name, isLong := strings.CutPrefix(word, "--"); isLong {
		return flags.Lookup(name)
	}
	if len(word) == len("-o") {
		return flags.ShorthandLookup(word[1:])
	}
	return nil
}

// spelling says how the switch gets the value that the user has probably meant.
func (v *strayValue) spelling() string {
	return fmt.Sprintf("--%s is a switch, so %q is not its value; write --%[1]s=%[3]s",
		v.flag, v.word, strconv.FormatBool(switchWords[strings.ToLower(v.word)]))
}

// isMistake reports whether the command c would use v in a way that no user means.
func (v *strayValue) isMistake(c *cobra.Command) bool {
	from, hasText := textFrom[c.CommandPath()]
	isPart := hasText && (c.Flags().NArg() > from+1 || v.index < c.Flags().NArg()-1)
	// A text may well begin with "no" or "1".
	return isPart && (c.Name() == "work" || strings.EqualFold(v.word, "true") || strings.EqualFold(v.word, "false"))
}

// checkStrayValue refuses a stray value that is a mistake, and warns of any other.
func (a *app) checkStrayValue(c *cobra.Command) error {
	v := findStrayValue(c, a.line)
	if v == nil {
		return nil
	}
	err := fmt.Errorf("%s, or put -- before the arguments if %q is one of them", v.spelling(), v.word)
	if v.isMistake(c) {
		return err
	}
	a.note("leasemq: warning: %v", err)
	return nil
}

// explainStrayValues makes c and its subcommands add the spelling of a switch's value when they refuse their arguments.
func (a *app) explainStrayValues(c *cobra.Command) {
	for _, sub := range c.Commands() {
		a.explainStrayValues(sub)
	}
	check := c.Args
	if check == nil {
		return
	}
	c.Args = func(c *cobra.Command, args []string) error {
		err := check(c, args)
		if v := findStrayValue(c, a.line); err != nil && v != nil {
			return fmt.Errorf("%w\n%s", err, v.spelling())
		}
		return err
	}
}
