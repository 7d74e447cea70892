package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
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

// percentage is a flag that takes a number from 0 to 100, with or without "%".
type percentage int

func (p *percentage) String() string { return strconv.Itoa(int(*p)) }
func (p *percentage) Type() string   { return "PERCENT" }

func (p *percentage) Set(s string) error {
	n, err := strconv.Atoi(strings.TrimSpace(strings.TrimSuffix(strings.TrimSpace(s), "%")))
	if err != nil || n < 0 || n > 100 {
		return errors.New("a percentage, from 0 to 100, is needed")
	}
	*p = percentage(n)
	return nil
}
