package shardlist

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/manifest"
)

// Survey has the lists and the schedules that all shards have stored.
type Survey struct {
	*client.Shards
	all []*shard
}

// NewSurvey asks every shard, and fails if one does not answer within a time.
func NewSurvey(ctx context.Context, shards *client.Shards, within time.Duration) (*Survey, error) {
	all, err := read(ctx, within, shards)
	if err != nil {
		return nil, err
	}
	return &Survey{shards, all}, nil
}

// Omitted returns the shards that a stored list names, but that the survey lacks.
func (v *Survey) Omitted() []string { return omitted(v.all) }

// ticks reports whether the shard sends the ticks of a schedule that it has, unless that is paused.
func (s *shard) ticks(x *client.Schedule) bool {
	if len(s.stored.Names) == 0 {
		return !s.stored.AwaitsList
	}
	return OwnerOf(s.stored.Names, x) == s.name
}

// Schedule is a schedule as one shard has it.
type Schedule struct {
	*client.ScheduleInfo
	Shard string
	ticks bool
}

// copies returns the copies of each schedule, sorted by name. The name of a task's schedule can differ among them.
func (v *Survey) copies() [][]Schedule {
	byKey := map[[2]string][]Schedule{}
	for _, s := range v.all {
		for i := range s.schedules {
			x := &s.schedules[i]
			key := [2]string{keyOf(&x.Schedule), x.Message.Topic}
			byKey[key] = append(byKey[key], Schedule{x, s.name, s.ticks(&x.Schedule)})
		}
	}
	return slices.SortedFunc(maps.Values(byKey), func(a, b []Schedule) int {
		return cmp.Or(cmp.Compare(a[0].Name, b[0].Name), cmp.Compare(a[0].Message.Topic, b[0].Message.Topic))
	})
}

func ticking(copies []Schedule) []Schedule {
	return slices.DeleteFunc(slices.Clone(copies), func(x Schedule) bool { return !x.ticks })
}

// Schedules returns each schedule as the shards have it on which it ticks. One that ticks nowhere appears once, with that
// as its Problem.
func (v *Survey) Schedules() (list []Schedule) {
	for _, copies := range v.copies() {
		own := ticking(copies)
		if len(own) == 0 {
			info := *copies[0].ScheduleInfo
			info.Next, info.Problem = time.Time{}, v.whyNoTicks(copies)
			own = []Schedule{{ScheduleInfo: &info, Shard: copies[0].Shard}}
		}
		list = append(list, own...)
	}
	return list
}

// ShardOfSchedule returns the shard on which a schedule ticks, or else any that has it. The error matches
// client.ErrScheduleNotFound.
func (v *Survey) ShardOfSchedule(name string) (shard string, err error) {
	for _, x := range slices.Concat(v.copies()...) {
		if x.Name == name && (shard == "" || x.ticks) {
			shard = x.Shard
		}
	}
	if shard == "" {
		return "", fmt.Errorf("%w: no shard has the schedule %s", client.ErrScheduleNotFound, name)
	}
	return shard, nil
}

func (v *Survey) whyNoTicks(copies []Schedule) string {
	owner := OwnerOf(v.Names(), &copies[0].Schedule)
	if slices.Contains(shardsOf(copies), owner) {
		return "it never ticks, because shard " + owner + " does not have this list of shards"
	}
	return "it never ticks, because shard " + owner + " lacks it"
}

func shardsOf(copies []Schedule) (names []string) {
	for _, x := range copies {
		names = append(names, x.Shard)
	}
	return names
}

// Differences describes in what the shards differ from each other, or from the survey's list. definitions has the result of
// manifest.Definitions for each shard.
func (v *Survey) Differences(definitions map[string]map[string]string) (lines []string) {
	names := v.Names()
	for _, s := range v.all {
		if len(s.stored.Names) == 0 {
			lines = append(lines, fmt.Sprintf("shard %s has no list", s.name))
		} else if !slices.Equal(s.stored.Names, names) {
			lines = append(lines, fmt.Sprintf("shard %s has the list %s instead of %s",
				s.name, strings.Join(s.stored.Names, ","), strings.Join(names, ",")))
		}
	}
	lines = append(lines, differingDefinitions(names, definitions)...)
	for _, copies := range v.copies() {
		for _, line := range v.differingCopies(copies) {
			lines = append(lines, "schedule "+copies[0].Name+": "+line)
		}
	}
	return lines
}

// differingDefinitions says nothing about the settings of an object that a shard lacks.
func differingDefinitions(names []string, definitions map[string]map[string]string) (lines []string) {
	all := map[string]string{}
	for _, own := range definitions {
		maps.Copy(all, own)
	}
	var missing []string // the prefixes of the paths below such objects
	for _, path := range slices.Sorted(maps.Keys(all)) {
		if slices.ContainsFunc(missing, func(prefix string) bool { return strings.HasPrefix(path, prefix) }) {
			continue
		}
		byValue := map[string][]string{}
		for _, name := range names {
			value, exists := definitions[name][path]
			if !exists {
				value, missing = "missing", append(missing, path+manifest.PathSeparator)
			}
			value = cmp.Or(value, "present")
			byValue[value] = append(byValue[value], name)
		}
		if len(byValue) == 1 {
			continue
		}
		var values []string
		for _, value := range slices.Sorted(maps.Keys(byValue)) {
			values = append(values, value+" on "+strings.Join(byValue[value], ","))
		}
		lines = append(lines, path+": "+strings.Join(values, "; "))
	}
	return lines
}

func (v *Survey) differingCopies(copies []Schedule) (lines []string) {
	switch own := ticking(copies); {
	case len(own) == 0:
		lines = append(lines, v.whyNoTicks(copies))
	case len(own) > 1:
		lines = append(lines, "it ticks on each of "+strings.Join(shardsOf(own), ","))
	}
	having := shardsOf(copies)
	if lacking := slices.DeleteFunc(v.Names(), func(name string) bool { return slices.Contains(having, name) }); len(lacking) > 0 {
		lines = append(lines, "missing on "+strings.Join(lacking, ","))
	}
	first := copies[0]
	for _, x := range copies[1:] {
		changes := manifest.ScheduleChanges(first.Schedule, x.Schedule)
		if first.Paused != x.Paused {
			changes = append(changes, manifest.FieldChange{Key: "paused", From: fmt.Sprint(first.Paused), To: fmt.Sprint(x.Paused)})
		}
		for _, c := range changes {
			lines = append(lines, fmt.Sprintf("%s is %s on %s, but %s on %s", c.Key, c.From, first.Shard, c.To, x.Shard))
		}
	}
	return lines
}
