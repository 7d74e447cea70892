// Package switches refuses a command line that gives a switch its value as a separate word.
//
// A switch takes a value only after "=". In "--replace false", the switch would be on, and false would be an argument.
package switches

import (
	"fmt"
	"strings"

	"github.com/spf13/pflag"
)

// Check returns an error if the word true or false directly follows a switch. It reads words up to "--". If
// interspersed is false, the flags also end at the first argument, as with pflag.FlagSet.SetInterspersed.
func Check(flags *pflag.FlagSet, words []string, interspersed bool) error {
	for i := 0; i+1 < len(words) && words[i] != "--"; i++ {
		if !interspersed && (len(words[i]) < 2 || words[i][0] != '-') {
			break
		}
		switch flag, next := flagWithoutValue(flags, words[i]), strings.ToLower(words[i+1]); {
		case flag == nil:
		case flag.NoOptDefVal == "":
			i++ // the next word is the flag's value
		case next == "true" || next == "false":
			return fmt.Errorf("--%s is a switch, so %q is not its value; write --%[1]s=%[3]s, or put -- before %[2]q if it is an argument",
				flag.Name, words[i+1], next)
		}
	}
	return nil
}

// flagWithoutValue returns the flag with which a word such as "--topic" or "-yo" ends. It returns nil if the word ends
// with a value, or is no known flag.
func flagWithoutValue(flags *pflag.FlagSet, word string) (flag *pflag.Flag) {
	if name, isLong := strings.CutPrefix(word, "--"); isLong {
		return flags.Lookup(name)
	}
	if !strings.HasPrefix(word, "-") {
		return nil
	}
	for i := 1; i < len(word); i++ {
		flag = flags.ShorthandLookup(word[i : i+1])
		if flag == nil || flag.NoOptDefVal == "" && i+1 < len(word) {
			return nil
		}
	}
	return flag
}
