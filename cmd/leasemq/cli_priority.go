package main

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

const prioritiesHelp = `

--priorities lets 'leasemq send --priority' mark messages as high, normal or low. Consumers get the
highest level first, but each level leaves every tenth pop to waiting lower levels. Each level has
--queues queues, so the topic has three times as many. Afterwards the number of queues cannot change,
priorities cannot be turned off, and assigned groups cannot read the topic.`

// addPriorities adds the flag --priorities and its help to a command.
func addPriorities(c *cobra.Command, on *bool) {
	c.Long += prioritiesHelp
	c.Flags().BoolVar(on, "priorities", false, "deliver messages by priority; cannot be turned off")
}

// turnsPrioritiesOff returns the rule for --priorities=false, which TopicOptions cannot express. The broker accepts it
// only for a topic without priorities.
func turnsPrioritiesOff(c *cobra.Command, o *client.TopicOptions) (rule protocol.TopicRuleValue, ok bool) {
	return protocol.TopicRuleValue{Number: protocol.TopicRulePriorities}, c.Flags().Changed("priorities") && !o.Priorities
}

// withPriorityAdvice names the exact command in the refusal of a priority. Other errors are returned as they are.
func withPriorityAdvice(err error, topic string) error {
	if !errors.Is(err, protocol.SendNoPriorities) {
		return err
	}
	advice := "the topic has no priorities: turn them on with leasemq topic update " + topic + " --priorities"
	return errors.New(strings.Replace(inWords(err), protocol.SendNoPriorities.String(), advice, 1))
}

// levelsText says which queues belong to which priority in a topic with n queues per level.
func levelsText(n uint64) string {
	of := func(p client.Priority) string {
		if first := uint64(p) * n; n > 1 {
			return fmt.Sprintf("%s %d-%d", p, first, first+n-1)
		}
		return fmt.Sprintf("%s %d", p, uint64(p))
	}
	return of(client.PriorityHigh) + ", " + of(client.PriorityNormal) + ", " + of(client.PriorityLow)
}

type priorityFlag client.Priority

func (f *priorityFlag) String() string  { return client.Priority(*f).String() }
func (f *priorityFlag) Type() string    { return "high|normal|low" }
func (f *priorityFlag) words() []string { return []string{"high", "normal", "low"} }
func (f *priorityFlag) Set(word string) error {
	return (*client.Priority)(f).UnmarshalText([]byte(word))
}
