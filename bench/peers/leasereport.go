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
		"lease", "system", "ran twice", "extra runs", "never acked", "hand-over after a kill", "after a freeze",
		"stale ack, job running", "stale ack, job done",
	}}
	spread := func(seconds []float64) string {
		return fmt.Sprintf("%.1f s (%.1f–%.1f)", median(seconds), slices.Min(seconds), slices.Max(seconds))
	}
	for _, r := range slices.Concat(byLease(results)...) {
		table = append(table, []string{
			r.Lease, r.Peer, strconv.Itoa(r.RanTwice), strconv.Itoa(r.ExtraRuns), strconv.Itoa(r.NeverAcked),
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
		return "not refused"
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
		twiceX, extraX, neverX, killX, freezeX, ackX, width = 145, 235, 330, 440, 620, 820, 920
		longestCount, longestTime                           = 55, 115
	)
	mostJobs, mostSeconds := 1, 1.0
	for _, r := range results {
		mostJobs = max(mostJobs, r.ExtraRuns)
		mostSeconds = max(mostSeconds, median(r.AfterKillS), median(r.AfterFreezeS))
	}
	var d drawing
	d.text(twiceX, chartMargin+13, "title", "Ran twice")
	d.text(extraX, chartMargin+13, "title", "Extra runs")
	d.text(neverX, chartMargin+13, "title", "Never acked")
	d.text(killX, chartMargin+13, "title", "Hand-over after a kill")
	d.text(freezeX, chartMargin+13, "title", "Hand-over after a freeze")
	d.text(ackX, chartMargin+13, "title", "Stale ack")
	y := headerHeight
	for _, group := range byLease(results) {
		d.text(chartMargin, y, "title", "Lease of "+group[0].Lease)
		for i, r := range group {
			top := y + 10 + i*barStep
			countBar := func(x, n int) { d.bar(x, top, n*longestCount/mostJobs, r.Peer, strconv.Itoa(n)) }
			timeBar := func(x int, seconds float64) {
				d.bar(x, top, int(seconds/mostSeconds*longestTime), r.Peer, fmt.Sprintf("%.1f s", seconds))
			}
			d.text(chartMargin, top+13, "label", r.Peer)
			countBar(twiceX, r.RanTwice)
			countBar(extraX, r.ExtraRuns)
			countBar(neverX, r.NeverAcked)
			timeBar(killX, median(r.AfterKillS))
			timeBar(freezeX, median(r.AfterFreezeS))
			d.text(ackX, top+13, "label", verdict(r.AcksWhileRunning))
		}
		y += len(group)*barStep + 36
	}
	d.text(chartMargin, y-4, "label", fmt.Sprintf(
		"%d jobs; times are medians. Shorter bars are better. The stale ack arrives while another worker runs the job.",
		results[0].Jobs))
	y += barStep
	d.text(chartMargin, y-4, "label", fmt.Sprintf(
		"leasemq and Kafka have a session timeout of %g s. leasemq's workers have a close grace of %d ms.",
		results[0].SessionTimeoutS, oursCloseGrace.Milliseconds()))
	return d.svg("Duplicate jobs and hand-over times of leasemq and its peers", width, y+chartMargin-6)
}
