package main

import (
	"errors"
	"fmt"
	"math"
	"math/big"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

// choice is a flag that takes one of a few words.
type choice struct {
	value string
	from  []string
}

// oneOf makes a choice; the first word is the default.
func oneOf(words ...string) choice { return choice{words[0], words} }

func (c *choice) word() *word        { return &word{&c.value, c.from} }
func (c *choice) String() string     { return c.value }
func (c *choice) Type() string       { return c.word().Type() }
func (c *choice) Set(s string) error { return c.word().Set(s) }
func (c *choice) words() []string    { return c.from }

// word is like choice, but stores its value in the caller's variable.
type word struct {
	value *string
	from  []string
}

// wordIn makes a word, and stores the first of words in p as the default.
func wordIn(p *string, words ...string) *word {
	*p = words[0]
	return &word{p, words}
}

func (w *word) String() string  { return *w.value }
func (w *word) Type() string    { return strings.Join(w.from, "|") }
func (w *word) words() []string { return w.from }

func (w *word) Set(s string) error {
	at := slices.IndexFunc(w.from, func(known string) bool { return strings.EqualFold(known, s) })
	if at < 0 {
		return fmt.Errorf("it is one of %s", strings.Join(w.from, ", "))
	}
	*w.value = w.from[at]
	return nil
}

// durationVar adds a duration flag that also accepts forms such as 5min and 7d, and rejects negative values.
func durationVar(flags *pflag.FlagSet, p *time.Duration, name string, value time.Duration, usage string) {
	*p = value
	if flags.Var((*duration)(p), name, usage); value == 0 {
		flags.Lookup(name).DefValue = "" // hide the default in the help
	}
}

type duration time.Duration

func (d *duration) Type() string   { return "duration" }
func (d *duration) String() string { return time.Duration(*d).String() }

func (d *duration) Set(s string) error {
	parsed, err := parseDuration(s)
	if err == nil && parsed < 0 {
		err = errDuration
	}
	if err != nil {
		return err
	}
	*d = duration(parsed)
	return nil
}

var errDuration = timetext.ErrDuration

func parseDuration(s string) (time.Duration, error) { return timetext.Duration(s) }

const momentHelp = "2026-12-24T18:00:00Z; 2026-12-24 18:00, 2026-12-24 or 18:00 (the next one), in local time unless a " +
	"zone follows; 2h (from now); or Unix time"

const pastMomentHelp = "2026-12-24T18:00:00Z; 2026-12-24 18:00, 2026-12-24 or 18:00 (the last one), in local time " +
	"unless a zone follows; 2h (ago); or Unix time"

var errMoment = timetext.ErrMoment

func parseMoment(s string, now time.Time) (time.Time, error)     { return timetext.Future(s, now) }
func parsePastMoment(s string, now time.Time) (time.Time, error) { return timetext.Past(s, now) }

// byteSize is a flag that takes a size in any form that parseSize accepts.
type byteSize int64

func (b *byteSize) Type() string { return "SIZE" }

func (b *byteSize) String() string {
	for i := len(sizeUnits) - 1; i > 0; i-- {
		if unit := int64(1) << (10 * i); *b != 0 && int64(*b)%unit == 0 {
			return strconv.FormatInt(int64(*b)/unit, 10) + strings.ToUpper(sizeUnits[i:i+1]) + "iB"
		}
	}
	return strconv.FormatInt(int64(*b), 10)
}

func (b *byteSize) Set(s string) error {
	n, err := parseSize(s)
	if err != nil {
		return err
	}
	*b = byteSize(n)
	return nil
}

// bodySize is like byteSize, but for message bodies. It prints as a plain number in reports.
type bodySize int

func (b *bodySize) Type() string   { return "SIZE" }
func (b *bodySize) String() string { return strconv.Itoa(int(*b)) }

func (b *bodySize) Set(s string) error {
	n, err := parseSize(s)
	if err == nil && n > math.MaxInt32 {
		err = errSize
	}
	if err == nil {
		*b = bodySize(n)
	}
	return err
}

// sizeUnits has the letter for 1024^i at index i.
const sizeUnits = "bkmgt"

var errSize = errors.New("a size like 1048576, 64KB, 256MiB or 1.5G is needed (1 KB is 1,024 bytes)")

// parseSize reads a number of bytes: 67108864, 64M, 64MB, 64Mi, 64MiB, "64 mb". All units are powers of 1,024.
func parseSize(s string) (int64, error) {
	s = strings.ToLower(strings.TrimSpace(s))
	end := strings.LastIndexAny(s, "0123456789.") + 1
	number, unit := s[:end], strings.TrimSpace(s[end:])
	power := 0
	if unit != "" {
		power = strings.IndexByte(sizeUnits, unit[0])
		if rest := unit[1:]; power < 0 || rest != "" && (power == 0 || rest != "b" && rest != "i" && rest != "ib") {
			return 0, errSize
		}
	}
	if strings.Trim(number, "0123456789.") != "" || len(number) > 30 {
		return 0, errSize
	}
	bytes, ok := new(big.Rat).SetString(number)
	if !ok {
		return 0, errSize
	}
	if bytes.Mul(bytes, new(big.Rat).SetInt64(1<<(10*power))); power == 0 && !bytes.IsInt() {
		return 0, errSize
	}
	whole := new(big.Int).Quo(bytes.Num(), bytes.Denom())
	if !whole.IsInt64() {
		return 0, errSize
	}
	return whole.Int64(), nil
}

// ifNotExists is the flag that lets a script run a create command again.
type ifNotExists bool

func (f *ifNotExists) addTo(c *cobra.Command, kind string) {
	c.Flags().BoolVar((*bool)(f), "if-not-exists", false, "succeed if the "+kind+" exists, and keep its settings")
}

// accepts reports whether the flag is set and err says that the topic or group exists.
func (f ifNotExists) accepts(err error) bool {
	return bool(f) && errors.Is(err, client.ErrExists)
}

// addIfExists lets a script run the delete command c again. missing is the error for a name that does not exist.
func (a *app) addIfExists(c *cobra.Command, kind string, missing error) {
	set, run := c.Flags().Bool("if-exists", false, "succeed if there is no such "+kind), c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if err := run(c, args); !*set || !errors.Is(err, missing) {
			return err
		}
		return a.done("not found", kind, args[0])
	}
}
