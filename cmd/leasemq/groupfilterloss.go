package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
)

// These constants limit the search for the jobs that a new filter excludes, and the list of their tags.
const (
	maxInspectedJobs = 100_000
	maxShownTags     = 10
)

// excludedJobs counts the jobs of a group that a new filter excludes.
type excludedJobs struct {
	Open    map[string]uint64 `json:"open"`    // by tag
	Delayed uint64            `json:"delayed"` // including those that the current filter excludes too
	Partial bool              `json:"partial"` // not all jobs were inspected
}

// countExcluded counts for at most countPatience. A failure only makes the result partial.
func (a *app) countExcluded(ctx context.Context, c *client.Client, group, topic string, tags []string) *excludedJobs {
	ctx, cancel := context.WithTimeout(ctx, countPatience)
	defer cancel()
	x, inspected := &excludedJobs{Open: map[string]uint64{}}, 0
	for m, err := range c.OpenMessages(ctx, group, topic) {
		if inspected++; err != nil || inspected > maxInspectedJobs {
			x.Partial = true
			return x
		}
		if !slices.Contains(tags, m.Tag()) {
			x.Open[m.Tag()]++
		}
	}
	_, delayed, err := c.ListDelayed(ctx, topic, time.Time{}, 1)
	for _, tag := range slices.Compact(slices.Sorted(slices.Values(tags))) {
		if delayed > 0 {
			matching, failure := a.countDelayed(ctx, c, topic, delayedMatch{tag: tag})
			delayed, err = delayed-min(matching, delayed), errors.Join(err, failure)
		}
	}
	if x.Partial = err != nil; !x.Partial {
		x.Delayed = delayed
	}
	return x
}

// String lists the jobs. It is empty if there are none.
func (x *excludedJobs) String() string {
	tags := slices.SortedFunc(maps.Keys(x.Open), func(a, b string) int {
		return cmp.Or(cmp.Compare(x.Open[b], x.Open[a]), cmp.Compare(a, b))
	})
	var parts []string
	var others uint64
	for i, tag := range tags {
		switch {
		case i >= maxShownTags:
			others += x.Open[tag]
		case tag == "":
			parts = append(parts, counted(x.Open[tag], "job")+" without a tag")
		default:
			parts = append(parts, fmt.Sprintf("%s with the tag %q", counted(x.Open[tag], "job"), tag))
		}
	}
	if others > 0 {
		parts = append(parts, counted(others, "job")+" with other tags")
	}
	if x.Delayed > 0 {
		parts = append(parts, counted(x.Delayed, "delayed job"))
	}
	if x.Partial {
		parts = append(parts, "any jobs with other tags among those that could not be counted")
	}
	return strings.Join(parts, ", ")
}
