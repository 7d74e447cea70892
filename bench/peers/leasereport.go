package main

import (
	"fmt"
	"slices"
	"strconv"
)

// byLease groups results by their lease policy, in the order of first appearance.
func byLease(results []leaseResult) (groups [][]leaseResult) {
	for _, r := range results {
		i := slices.IndexFunc(groups, func(g []leaseResult) bool { return g[0].Lease == r.Lease })
		if i < 0 {
			i, groups = len(groups), append(groups, nil)
		}
		groups[i] = append(groups[i], r)
	}
	return groups
}

// leaseRows returns the cells of the table of leases, starting with the header.
func leaseRows(results []leaseResult) [][]string {
	table := [][]string{{
		"lease", "system", "ran twice", "extra runs", "hand-over after a kill", "after a freeze",
		"stale ack, job running", "stale ack, job done",
	}}
	spread := func(seconds []float64) string {
		return fmt.Sprintf("%.1f s (%.1f–%.1f)", median(seconds), slices.Min(seconds), slices.Max(seconds))
	}
	for _, r := range slices.Concat(byLease(results)...) {
		table = append(table, []string{
			r.Lease, r.Peer, strconv.Itoa(r.RanTwice), strconv.Itoa(r.ExtraRuns),
			spread(r.AfterKillS), spread(r.AfterFreezeS), verdict(r.AcksWhileRunning), verdict(r.AcksAfterDone),
		})
	}
	return table
}

// verdict summarizes the answers to stale acks.
func verdict(refusals []string) string {
	refused := 0
	for _, reason := range refusals {
		if reason != "" {
			refused++
		}
	}
	switch {
	case len(refusals) == 0:
		return "not measured"
	case refused == 0:
		return "no error"
	case refused == len(refusals):
		return "refused"
	}
	return fmt.Sprintf("%d of %d refused", refused, len(refusals))
}

func largestOverrunS(results []leaseResult) (seconds float64) {
	for _, r := range results {
		seconds = max(seconds, r.OverrunS)
	}
	return seconds
}

// leaseChart draws the duplicates and the hand-over times of each lease policy. All times share one scale.
func leaseChart(results []leaseResult) []byte {
	const (
		twiceX, killX, freezeX, ackX, width = 150, 300, 520, 740, 860
		longestCount, longestTime           = 90, 150
	)
	mostJobs, mostSeconds := 1, 1.0
	for _, r := range results {
		mostJobs = max(mostJobs, r.RanTwice)
		mostSeconds = max(mostSeconds, median(r.AfterKillS), median(r.AfterFreezeS))
	}
	var d drawing
	d.text(twiceX, chartMargin+13, "title", "Ran twice")
	d.text(killX, chartMargin+13, "title", "Hand-over after a kill")
	d.text(freezeX, chartMargin+13, "title", "Hand-over after a freeze")
	d.text(ackX, chartMargin+13, "title", "Stale ack")
	y := headerHeight
	for _, group := range byLease(results) {
		d.text(chartMargin, y, "title", "Lease of "+group[0].Lease)
		for i, r := range group {
			top := y + 10 + i*barStep
			timeBar := func(x int, seconds float64) {
				d.bar(x, top, int(seconds/mostSeconds*longestTime), r.Peer, fmt.Sprintf("%.1f s", seconds))
			}
			d.text(chartMargin, top+13, "label", r.Peer)
			d.bar(twiceX, top, r.RanTwice*longestCount/mostJobs, r.Peer, strconv.Itoa(r.RanTwice))
			timeBar(killX, median(r.AfterKillS))
			timeBar(freezeX, median(r.AfterFreezeS))
			d.text(ackX, top+13, "label", verdict(r.AcksWhileRunning))
		}
		y += len(group)*barStep + 36
	}
	d.text(chartMargin, y-4, "label", fmt.Sprintf(
		"%d jobs; times are medians. Shorter bars are better. The stale ack arrives while another worker runs the job.",
		results[0].Jobs))
	return d.svg("Duplicate jobs and hand-over times of leasemq and its peers", width, y+chartMargin-6)
}
