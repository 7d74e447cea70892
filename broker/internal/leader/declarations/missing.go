package declarations

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/text/commandtext"
	"github.com/leasemq/leasemq/protocol"
)

// This file decides whether a worker can start with the unique rules and the schedules that its topic has.

// maxCommandBytes keeps a list of commands far enough below the size of an error, which would cut one of them short.
const maxCommandBytes = 32 << 10

// prepareTopic creates the missing topic of a starting worker whose tasks have unique rules or schedules. It refuses
// the worker if its user may not store one that is missing, or if a schedule cannot be sent.
func (dc *Declarations) prepareTopic(o *request.Request, c *claim) error {
	_, exists := dc.state.Topics.Named(c.Topic)
	switch {
	case len(c.schedules) == 0 && !slices.ContainsFunc(c.Tasks, func(r protocol.UniqueRule) bool { return r.Declared }):
		return nil
	case !c.key.mayManageTopic:
		return refusalWith(dc.missingCommands(c), o, c.Topic)
	case !exists:
		o.Create = c.Create
		// After a refusal, the first pop creates the topic or says why not.
		dc.admin.CreateTopic(o, c.Topic, c.Priorities)
		return nil
	}
	for _, s := range c.Schedules {
		if err := dc.schedules.CheckPriority(c.schedules[s.Name].Put, c.Topic); err != nil {
			return err
		}
	}
	return nil
}

// missingCommands returns the commands that store the unique rules and the schedules which a claim lacks, in the order
// in which they must run.
func (dc *Declarations) missingCommands(c *claim) (commands []string) {
	slot, exists := dc.state.Topics.Named(c.Topic)
	for _, r := range c.Tasks {
		if r.Declared && (!exists || !dc.isOverridden(slot, r) && !dc.hasUniqueRule(slot, r)) {
			commands = append(commands, commandtext.TopicUnique(c.Topic, r))
		}
	}
	lacksPriorities := false
	for _, s := range dc.schedules.Missing(c.Topic, c.schedules) {
		commands = append(commands, commandtext.SchedulePut(s.Schedule))
		lacksPriorities = lacksPriorities || dc.schedules.CheckPriority(s, c.Topic) != nil
	}
	topic := commandtext.Word(c.Topic)
	switch {
	case len(commands) == 0:
	case !exists && c.Priorities:
		commands = slices.Insert(commands, 0, "leasemq topic create "+topic+" --priorities --if-not-exists")
	case !exists:
		commands = slices.Insert(commands, 0, "leasemq topic create "+topic+" --if-not-exists")
	case lacksPriorities:
		commands = slices.Insert(commands, 0, "leasemq topic update "+topic+" --priorities")
	}
	return commands
}

// refusalWith returns the refusal of a worker for which an operator must run commands, or nil if there are none. Its
// text ends with them, so that they can be copied.
func refusalWith(commands []string, o *request.Request, topic string) error {
	if len(commands) == 0 {
		return nil
	}
	fit, bytes, remedy := 0, 0, "run"
	for ; fit < len(commands) && bytes < maxCommandBytes; fit++ {
		bytes += len(commands[fit])
	}
	if fit < len(commands) {
		remedy = fmt.Sprintf("run the first %d of %d commands, after which the next start names the others", fit, len(commands))
	}
	right := request.Right{Action: protocol.MayManage, Of: protocol.NamesOfTopics, Name: topic}
	return request.Refusal(protocol.NotAllowed, 0, fmt.Sprintf("the broker lacks unique rules or schedules of the worker's tasks, and user %s "+
		"needs the right %q to store them; grant it, or have an operator %s: %s", o.User.Name, right, remedy, strings.Join(commands[:fit], " && ")))
}
