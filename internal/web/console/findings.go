package console

import (
	"cmp"
	"slices"
)

// finding is a problem that one or more groups have.
type finding struct {
	Kind   string     `json:"kind"`
	Found  int        `json:"found"`
	Groups []groupRow `json:"groups"` // the worst ones
}

// maxNamedGroups is how many groups a finding names.
const maxNamedGroups = 3

// manyRetrying keeps an outage in view while its jobs sit out a long back-off. A few retrying jobs are normal.
const manyRetrying = 10

// problems are the kinds of finding, the most serious first. size is 0 for a group that does not have the problem.
// The findings about tasks replace those about the failures of their group.
var problems = []struct {
	kind string
	size func(*groupRow) count
}{
	{"failing", func(r *groupRow) count { return countIf(r.Failing && r.FailingTasks == 0, r.FailedLastMinute) }},
	{"retrying", func(r *groupRow) count {
		return countIf(!r.Failing && r.FailingTasks == 0 && r.Retrying >= manyRetrying, r.Retrying)
	}},
	{"disk", func(r *groupRow) count { return countIf(r.Disk, r.Ready) }},
	{"memory", func(r *groupRow) count { return countIf(r.Memory, r.Ready+r.Blocked) }},
	{"holdup", func(r *groupRow) count { return countIf(r.HeldUp, r.Ready+r.Blocked) }},
	{"stalled", func(r *groupRow) count { return count(r.Stalled) }},
	{"unattended", func(r *groupRow) count { return countIf(r.Consumers == 0 && !r.Paused, r.Ready) }},
	{"paused", func(r *groupRow) count { return countIf(r.Paused, r.Ready+1) }},
	{"suspects", func(r *groupRow) count { return r.Suspects }},
	{"rate", func(r *groupRow) count { return countIf(r.AtRate, r.Ready) }},
	{"capped", func(r *groupRow) count { return countIf(r.Capped, r.Ready) }},
	{"blocked", func(r *groupRow) count { return r.Blocked }},
}

// causesWithFindings are the holdups that have their own kinds of finding. The kind "holdup" shows every other one
// in the broker's words.
var causesWithFindings = []string{"paused", "no_consumers", "disk", "memory", "suspects", "rate", "max_in_flight", "keys"}

func countIf(condition bool, n count) count {
	if condition {
		return n
	}
	return 0
}

func findingsOf(rows []groupRow) []finding {
	findings := []finding{}
	for _, problem := range problems {
		var affected []groupRow
		for i := range rows {
			if problem.size(&rows[i]) > 0 {
				affected = append(affected, rows[i])
			}
		}
		if len(affected) == 0 {
			continue
		}
		slices.SortStableFunc(affected, func(a, b groupRow) int { return cmp.Compare(problem.size(&b), problem.size(&a)) })
		findings = append(findings, finding{problem.kind, len(affected), affected[:min(len(affected), maxNamedGroups)]})
	}
	return findings
}
