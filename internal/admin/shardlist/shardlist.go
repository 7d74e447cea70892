// Package shardlist stores the list of shards on every shard, and compares the shards.
//
// Shards know nothing of each other, so a change is not atomic. Each shard checks its own jobs and unique keys when it
// stores the list. This package checks what needs several shards, and lets a shard give up its keys before another one
// gets them. An interrupted change therefore leaves keys without a shard, but no key with two.
package shardlist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// checkWithin limits the time in which a shard checks its keys. It may have to read every message of a large backlog.
const checkWithin = 15 * time.Minute

// Change is a new list of shards.
type Change struct {
	Shards  *client.Shards
	Leaving *client.Shards // get the list although they are not in it; may be nil
	// Force accepts that jobs can be reordered, unique keys forgotten and schedules stopped.
	Force        bool
	DryRun       bool
	AnswerWithin time.Duration
}

// shard is a shard as it was before the change.
type shard struct {
	name      string
	client    *client.Client
	stored    protocol.ShowShardsAnswer
	schedules []client.ScheduleInfo
}

// isUnlisted reports whether the shard has served under its name without a list, as those of 0.10 do.
func (s *shard) isUnlisted() bool {
	return s.stored.Name != "" && len(s.stored.Names) == 0 && !s.stored.AwaitsList
}

// turn orders the shards so that those which can lose keys come before those which gain them.
func (s *shard) turn(names []string) int {
	switch {
	case !slices.Contains(names, s.name):
		return 0
	case s.isUnlisted() || slices.Contains(s.stored.Names, s.name):
		return 1
	case s.stored.Name == "":
		return 2
	}
	return 3
}

// Apply checks all shards, and then stores the list. It returns the shards that lacked the list.
func (c *Change) Apply(ctx context.Context) (changed []string, err error) {
	names := c.Shards.Names()
	all, err := read(ctx, c.AnswerWithin, c.Shards, c.Leaving)
	if err != nil {
		return nil, fmt.Errorf("%w; nothing was changed", err)
	}
	slices.SortStableFunc(all, func(a, b *shard) int { return cmp.Compare(a.turn(names), b.turn(names)) })
	lacking := slices.DeleteFunc(slices.Clone(all), func(s *shard) bool { return slices.Equal(s.stored.Names, names) })
	// If no shard joins or leaves, a first list is the one by which the senders already route.
	movesKeys := slices.ContainsFunc(lacking, func(s *shard) bool { return !s.isUnlisted() || !slices.Contains(names, s.name) })
	request := protocol.SetShardsRequest{DryRun: true, Force: c.Force || !movesKeys, Names: names}
	var risks []string
	for _, s := range lacking {
		changed = append(changed, s.name)
		err := c.set(ctx, s, request)
		if refusal, ok := errors.AsType[*client.StatusError](err); ok && refusal.Status == client.StatusInvalid && !request.Force {
			risks = append(risks, fmt.Sprintf("shard %s: %s; pause the sends with keys until that is over", s.name, refusal.Message))
		} else if err != nil {
			return nil, fmt.Errorf("shard %s: %w; nothing was changed", s.name, err)
		}
	}
	if !c.Force {
		risks = slices.Concat(risks, omittedShards(all), stoppedSchedules(all, lacking, names))
	}
	if len(risks) > 0 {
		return nil, fmt.Errorf("nothing was changed; --force accepts these risks:\n  %s", strings.Join(risks, "\n  "))
	}
	if request.DryRun = c.DryRun; c.DryRun {
		return changed, nil
	}
	for i, s := range lacking {
		if err := c.set(ctx, s, request); err != nil {
			return nil, fmt.Errorf("shard %s: %w. Run the command again: until %s have the list, some keys and schedules may have no shard",
				s.name, err, strings.Join(changed[i:], ", "))
		}
	}
	return changed, nil
}

func (c *Change) set(ctx context.Context, s *shard, r protocol.SetShardsRequest) error {
	within := c.AnswerWithin
	if !r.Force {
		within = max(within, checkWithin)
	}
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	r.Name = s.name
	return plumbing.SetShards(ctx, s.client, &r)
}

// read asks every shard for its list and its schedules.
func read(ctx context.Context, within time.Duration, lists ...*client.Shards) (all []*shard, err error) {
	for _, shards := range lists {
		if shards == nil {
			continue
		}
		for _, name := range shards.Names() {
			if find(all, name) != nil {
				return nil, fmt.Errorf("shard %s cannot both stay and leave", name)
			}
			s := &shard{name: name, client: shards.Client(name)}
			ctx, cancel := context.WithTimeout(ctx, within)
			if s.stored, err = plumbing.ShowShards(ctx, s.client); err == nil {
				s.schedules, err = s.client.Schedules(ctx, "")
			}
			cancel()
			if err != nil {
				return nil, fmt.Errorf("shard %s: %w", name, err)
			}
			all = append(all, s)
		}
	}
	return all, nil
}

func find(all []*shard, name string) *shard {
	if i := slices.IndexFunc(all, func(s *shard) bool { return s.name == name }); i >= 0 {
		return all[i]
	}
	return nil
}

// omitted returns the shards that a stored list names, and that are not among all.
func omitted(all []*shard) (names []string) {
	for _, s := range all {
		for _, name := range s.stored.Names {
			if find(all, name) == nil {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// omittedShards describes the shards that would keep their keys and schedules, although others get them.
func omittedShards(all []*shard) (risks []string) {
	for _, name := range omitted(all) {
		risks = append(risks, fmt.Sprintf("shard %s would keep its keys and schedules; add it to the list, or to --leaving", name))
	}
	return risks
}

// stoppedSchedules describes the schedules of the shards in lacking that would not continue as they are.
func stoppedSchedules(all, lacking []*shard, names []string) (risks []string) {
	for _, s := range lacking {
		hasList := len(s.stored.Names) > 0
		for _, x := range s.schedules {
			next := find(all, OwnerOf(names, &x.Schedule))
			if next == s || s.stored.AwaitsList || hasList && OwnerOf(s.stored.Names, &x.Schedule) != s.name {
				continue
			}
			i := slices.IndexFunc(next.schedules, func(y client.ScheduleInfo) bool {
				return keyOf(&y.Schedule) == keyOf(&x.Schedule) && y.Message.Topic == x.Message.Topic
			})
			switch {
			case i < 0:
				risks = append(risks, fmt.Sprintf("schedule %s would move to shard %s, which lacks it; apply the definitions "+
					"and start the workers there", x.Name, next.name))
			case x.Paused != next.schedules[i].Paused && (hasList || !x.Paused || !next.isUnlisted()):
				risks = append(risks, fmt.Sprintf("schedule %s would move from shard %s to %s, but is paused on only one of them",
					x.Name, s.name, next.name))
			}
		}
	}
	slices.Sort(risks)
	return slices.Compact(risks)
}

// OwnerOf returns the shard on which a schedule ticks.
func OwnerOf(names []string, s *client.Schedule) string {
	return names[protocol.ShardOfKey(names, keyOf(s))]
}

func keyOf(s *client.Schedule) string {
	if slices.ContainsFunc(s.Message.Properties, func(p client.Property) bool { return p.Name == codec.PropertyProgram }) {
		return protocol.ScheduleKey(s.Name, s.Message.Tag)
	}
	return s.Name
}
