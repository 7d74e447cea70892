package main

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// A switch takes a value only after "=". In "--replace false", the word false is therefore an argument, and the switch
// is on. Such a command line is refused only if nobody can mean it as it is written. Any other gets a warning, because
// scripts may rely on "send --wait true story" or "work --until-empty true".

// switchWords are the words that users write as the value of a switch.
var switchWords = map[string]bool{"true": true, "yes": true, "on": true, "1": true, "false": false, "no": false, "off": false, "0": false}

// textFrom has, for each command whose last arguments form one text, the number of arguments before them.
var textFrom = map[string]int{"leasemq send": 0, "leasemq message search": 0, "leasemq schedule put": 1}

// argument is a word of a command line that is neither a flag nor the value of one.
type argument struct {
	word        string
	position    int    // among the words of the command
	afterSwitch string // the name of the switch that directly precedes the word, if any
}

// argumentsOf returns the arguments of a command line whose command is c. It skips flags wherever they stand before
// "--".
func argumentsOf(c *cobra.Command, line []string) (args []argument) {
	_, words, _ := c.Root().Find(line)
	var afterSwitch string
	var flagsEnded bool
	for i := 0; i < len(words); i++ {
		word, previous := words[i], afterSwitch
		afterSwitch = ""
		switch flag := flagWithoutValue(c.Flags(), word); {
		case flagsEnded || len(word) < 2 || word[0] != '-':
			args = append(args, argument{word: word, position: i, afterSwitch: previous})
		case word == "--":
			flagsEnded = true
		case flag != nil && flag.NoOptDefVal == "":
			i++ // the next word is the flag's value
		case flag != nil:
			afterSwitch = flag.Name
		}
	}
	return args
}

// strayValue is an argument that follows a switch and looks like its value.
type strayValue struct {
	flag, word string
	args       []argument // all arguments of the command
	index      int        // in args
}

// findStrayValue returns the first stray value of a command line, or nil. c is its command.
func findStrayValue(c *cobra.Command, line []string) *strayValue {
	args := argumentsOf(c, line)
	for i, arg := range args {
		if _, isValue := switchWords[strings.ToLower(arg.word)]; isValue && arg.afterSwitch != "" {
			return &strayValue{flag: arg.afterSwitch, word: arg.word, args: args, index: i}
		}
		if runsProgram(c) { // all further words belong to the program
			break
		}
	}
	return nil
}

func runsProgram(c *cobra.Command) bool { return c.CommandPath() == "leasemq work" }

// flagWithoutValue returns the flag that a word such as "--topic" or "-o" names. It returns nil if the word also has a
// value.
func flagWithoutValue(flags *pflag.FlagSet, word string) *pflag.Flag {
	if name, isLong := strings.CutPrefix(word, "--"); isLong {
		return flags.Lookup(name)
	}
	if len(word) == len("-o") && word[0] == '-' {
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
	word := strings.ToLower(v.word)
	from, hasText := textFrom[c.CommandPath()]
	switch {
	case len(v.args) == 1:
		return false
	case runsProgram(c): // these programs would not run their arguments, but a user's program "on" may
		return word == "true" || word == "false" || word == "yes"
	case !hasText || word != "true" && word != "false": // a text may well contain "no" or "1"
		return false
	case v.index < from: // the word would be a name, and the name a part of the text
		return true
	}
	text := v.args[from:]
	return text[len(text)-1].position-text[0].position >= len(text) // flags split the text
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
