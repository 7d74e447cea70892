package declare

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Schedule is a schedule that a worker states.
type Schedule struct {
	client.Schedule
	// StatesSkipIfOpen is false if the code is silent about SkipIfOpen. The schedule then keeps what an operator has set.
	StatesSkipIfOpen bool

	// Program is set for the schedule of a task. It is any text that tells the task's program from others, and
	// ProgramTopics are the topics of all tasks of that program. The names of schedules are unique in the broker, but
	// those of tasks only in their program. These fields decide whether a schedule on another topic belongs to this task,
	// which has moved, or to a task of another program.
	//
	// Further lines of Program identify the program less exactly. On the schedule's own topic, which programs do not
	// share, one equal line is enough.
	Program       string
	ProgramTopics []string
}

// recheckAfter is how long after creating a task's schedule a worker looks at it again. Another program that has started
// at the same moment may have found the same name free, and replaced the schedule.
const recheckAfter = 250 * time.Millisecond

// Schedules puts schedules, and creates their topics if those are missing. It waits for a broker that is down until ctx
// ends. It returns an error if a schedule is invalid. Other refusals are only logged, because an operator may have put
// the schedule for a worker that lacks the right, and because the worker can still run jobs.
func Schedules(ctx context.Context, c *client.Client, log *slog.Logger, stated []Schedule) (Placed, error) {
	placed := map[string]client.Schedule{} // by the stated name
	created, err := putAll(ctx, placer{client: c, mayMove: true, placed: placed}, log, stated)
	if err == nil && len(created) > 0 {
		select {
		case <-time.After(recheckAfter):
			_, err = putAll(ctx, placer{client: c, placed: placed}, log, created)
		case <-ctx.Done():
		}
	}
	return slices.Collect(maps.Values(placed)), err
}

// putAll returns the schedules of tasks that it has created.
func putAll(ctx context.Context, p placer, log *slog.Logger, stated []Schedule) (created []Schedule, err error) {
	for _, s := range stated {
		p.log = log.With("schedule", s.Name)
		var name string
		var put client.PutScheduleResult
		err := untilAnswered(ctx, p.log, "cannot put a schedule; retrying", func() (err error) {
			name, put, err = p.put(ctx, &s)
			return err
		})
		switch log := log.With("schedule", name); {
		case ctx.Err() != nil:
			return nil, nil
		case errors.Is(err, client.ErrInvalid), errors.Is(err, client.ErrTooLarge):
			return nil, fmt.Errorf("schedule %s: %v", s.Name, err) // a wrapped ErrInvalid would count as a wrong command line
		case err != nil:
			p.log.Error("cannot put a schedule; it is missing or stays as it was", "error", err)
		case put.Next.IsZero():
			log.Warn("the schedule is paused", "hint", "run leasemq schedule resume "+name)
		case put.Changed:
			logPut(ctx, p.client, log, name, s.Message.Topic, put.Next)
		}
		if put.Created && s.Program != "" {
			created = append(created, s)
		}
	}
	return created, nil
}

// logPut logs a schedule that was put. The answer names the next tick even if only another shard would send it.
func logPut(ctx context.Context, c *client.Client, log *slog.Logger, name, topic string, next time.Time) {
	stored, _ := c.Schedules(ctx, topic) // the user may lack the right to look
	for _, x := range stored {
		if x.Name == name && x.Problem != "" {
			log.Warn("put a schedule that does not tick here", "reason", x.Problem,
				"hint", "with shards, every shard needs the same workers")
			return
		}
	}
	log.Info("put a schedule", "next", next)
}

// placer finds the stored schedule that a stated one replaces.
type placer struct {
	client  *client.Client
	log     *slog.Logger
	mayMove bool                       // a task may take its schedule along from another topic
	placed  map[string]client.Schedule // gets the schedules of tasks that were put

	stored []client.ScheduleInfo // those that the user may look at
	listed bool
}

// put returns the name under which it has put s.
func (p *placer) put(ctx context.Context, s *Schedule) (name string, result client.PutScheduleResult, err error) {
	if !p.listed {
		if p.stored, err = p.client.Schedules(ctx, ""); err != nil && !isFinal(err) {
			return "", result, err
		}
		p.listed = true
	}
	wanted, old := s.Schedule, p.named(s.Name)
	if s.Program != "" {
		mark := client.Property{Name: codec.PropertyProgram, Value: ProgramMark(s.Program)}
		wanted.Message.Properties = append(slices.Clip(wanted.Message.Properties), mark)
		if old, err = p.findOwn(ctx, s); err != nil {
			return "", result, err
		}
		if old == nil && p.named(s.Name) != nil {
			wanted.Name = p.nameWithTopic(s)
		}
	}
	if old != nil {
		if wanted.Name = old.Name; !s.StatesSkipIfOpen {
			wanted.SkipIfOpen = old.SkipIfOpen
		}
	}
	result, err = p.client.PutSchedule(ctx, wanted, client.PutScheduleOptions{Create: true})
	if errors.Is(err, client.ErrNotAllowed) && s.Program != "" && old == nil && wanted.Name == s.Name {
		wanted.Name = p.nameWithTopic(s) // the name may be taken on a topic that is hidden from this user
		result, err = p.client.PutSchedule(ctx, wanted, client.PutScheduleOptions{Create: true})
	}
	if err == nil && s.Program != "" {
		p.placed[s.Name] = wanted
	}
	if err == nil && old != nil && old.Message.Topic != s.Message.Topic {
		p.log.Warn("moved the schedule from another topic", "from", old.Message.Topic, "to", s.Message.Topic,
			"hint", "if another program still needs it there, give one of the two another name")
	}
	return wanted.Name, result, err
}

func (p *placer) named(name string) *client.ScheduleInfo {
	if i := slices.IndexFunc(p.stored, func(x client.ScheduleInfo) bool { return x.Name == name }); i >= 0 {
		return &p.stored[i]
	}
	return nil
}

// findOwn returns the stored schedule of a task, or nil if the task has none.
func (p *placer) findOwn(ctx context.Context, s *Schedule) (own *client.ScheduleInfo, err error) {
	var elsewhere []*client.ScheduleInfo
	for i := range p.stored {
		switch x := &p.stored[i]; {
		case x.Name != s.Name && (x.Message.Tag != s.Message.Tag || programOf(x) == ""):
		case x.Message.Topic != s.Message.Topic:
			elsewhere = append(elsewhere, x)
		case own == nil:
			own = x
		default:
			p.log.Warn("the task has a second schedule on its topic, so it runs twice", "other", x.Name,
				"hint", "run leasemq schedule delete "+x.Name)
		}
	}
	for _, x := range elsewhere {
		left, err := p.hasLeft(ctx, s, x)
		switch {
		case err != nil:
			return nil, err
		case left && own == nil && p.mayMove:
			own = x
		case left || own == nil:
			p.log.Warn("a task with this name also has a schedule on another topic, which stays", "topic", x.Message.Topic,
				"hint", "if that is not the task of another program, run leasemq schedule delete "+x.Name)
		}
	}
	return own, nil
}

// hasLeft reports whether x, which is on another topic, appears to be the schedule of the task s before it has moved.
func (p *placer) hasLeft(ctx context.Context, s *Schedule, x *client.ScheduleInfo) (bool, error) {
	topic := x.Message.Topic
	if slices.Contains(s.ProgramTopics, topic) { // programs do not share topics
		return true, nil
	}
	if program := programOf(x); program != "" && firstWord(program) != firstWord(ProgramMark(s.Program)) {
		return false, nil
	}
	// One program can be deployed twice with different topics, so the schedule stays with any workers of its topic.
	for _, err := range p.client.Sessions(ctx, topic) {
		if errors.Is(err, client.ErrGroupNotFound) {
			break
		}
		if err == nil || isFinal(err) {
			return false, nil
		}
		return false, err
	}
	return true, nil
}

// nameWithTopic returns a name for the schedule of a task whose own name is taken.
func (p *placer) nameWithTopic(s *Schedule) string {
	name := s.Name + "." + s.Message.Topic
	if len(name) > protocol.MaxNameBytes || p.named(name) != nil {
		suffix := "." + shortHash(name)
		name = name[:min(len(name), protocol.MaxNameBytes-len(suffix))] + suffix
	}
	return name
}

// ProgramMark returns the value that marks the schedules of a program's tasks. It has a word for each line of program.
func ProgramMark(program string) string {
	var words []string
	for line := range strings.Lines(program) {
		words = append(words, shortHash(strings.TrimSuffix(line, "\n")))
	}
	return strings.Join(words, " ")
}

// firstWord returns the most exact identity in the mark of a program.
func firstWord(mark string) string {
	word, _, _ := strings.Cut(mark, " ")
	return word
}

// programOf returns the mark of a task's schedule. It is empty for other schedules, and for those of version 0.5.
func programOf(x *client.ScheduleInfo) string {
	for _, p := range x.Message.Properties {
		if p.Name == codec.PropertyProgram {
			return p.Value
		}
	}
	return ""
}

func shortHash(text string) string {
	sum := sha256.Sum256([]byte(text))
	return fmt.Sprintf("%x", sum[:6])
}
