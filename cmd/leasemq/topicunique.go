package main

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

const uniqueUntilHelp = `

--unique-until says until when the topic drops a message that repeats a unique key:

  window   until --unique-for has passed, whatever happens to the job (the default)
  started  until the job is first delivered
  ended    until the job is done, cancelled or dead

With started and ended, --unique-for is the upper bound. It counts from the send and defaults to 24h.`

// addUniqueUntil adds the flag --unique-until and its help to a command.
func addUniqueUntil(c *cobra.Command, until *client.UniqueUntil) {
	c.Long += uniqueUntilHelp
	c.Flags().Var((*uniqueUntilFlag)(until), "unique-until", "until when a unique key is taken")
}

type uniqueUntilFlag client.UniqueUntil

var uniqueUntilRule = protocol.TopicRuleNumbered(protocol.TopicRuleUniqueUntil)

func (f *uniqueUntilFlag) String() string  { return string(*f) }
func (f *uniqueUntilFlag) Type() string    { return strings.Join(f.words(), "|") }
func (f *uniqueUntilFlag) words() []string { return uniqueUntilRule.Words }

func (f *uniqueUntilFlag) Set(word string) error {
	*f = uniqueUntilFlag(word)
	_, err := uniqueUntilRule.ParseWord(word)
	return err
}
