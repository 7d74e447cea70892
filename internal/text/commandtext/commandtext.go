// Package commandtext writes the commands with which an operator stores what a worker may not store itself. A POSIX shell can
// run them as they are.
package commandtext

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Word quotes text, unless a shell reads it as one word without that.
func Word(text string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-.,/:="
	if text != "" && text[0] != '=' && strings.Trim(text, plain) == "" {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// TopicUnique returns the command that sets the unique rule of a tag.
func TopicUnique(topic string, r protocol.UniqueRule) string {
	command := fmt.Sprintf("leasemq topic unique %s --tag %s --unique-until %s", Word(topic), Word(r.Tag), r.Until)
	if r.ForMs != 0 {
		command += " --unique-for " + protocol.TextOfMs(uint64(r.ForMs))
	}
	return command
}

// SchedulePut returns the command that puts a valid schedule as an operator's. The message gets the same bytes, apart from the
// workers' mark.
func SchedulePut(s *protocol.Schedule) string {
	var v codec.View
	_ = v.Parse(s.Message) // the schedule is valid
	m := v.Message()
	words := []string{"leasemq schedule put", Word(s.Name), "--topic", Word(s.Topic)}
	flag := func(name, value string) {
		if value != "" {
			words = append(words, name, Word(value))
		}
	}
	if s.Cron == "" {
		flag("--every", protocol.TextOfMs(s.EveryMs))
	}
	flag("--cron", s.Cron)
	flag("--zone", s.Zone)
	if s.SkipIfOpen {
		words = append(words, "--skip-if-open")
	}
	flag("--tag", m.Tag)
	flag("--key", m.Key)
	flag("--order-key", m.OrderKey)
	for _, p := range m.Properties {
		if p.Name != codec.PropertyProgram {
			flag("--property", p.Name+"="+p.Value)
		}
	}
	command, body := strings.Join(words, " "), string(m.Body)
	switch {
	case body == "":
		return command
	case body[0] != '-' && utf8.ValidString(body) && !strings.ContainsFunc(body, func(r rune) bool { return !unicode.IsPrint(r) }):
		return command + " " + Word(body)
	}
	return "printf '" + printfFormat(m.Body) + "' | " + command + " --file -"
}

// printfFormat returns a format without quotes for which printf writes exactly b.
func printfFormat(b []byte) string {
	var format []byte
	for _, c := range b {
		if c < ' ' || c > '~' || strings.IndexByte(`'\%-`, c) >= 0 {
			format = fmt.Appendf(format, `\%03o`, c)
		} else {
			format = append(format, c)
		}
	}
	return string(format)
}
