package main

import (
	"fmt"
	"io"
	"strings"
)

const legend = `A time is the longest gap between the end of an attempt and the start of the next, in a job's first two moves.
A cell also names each overlap of attempts, each finished job that ran again, each counted loss and each dead job.
A dash marks a combination that was not run. A path is "stated" if the worker has the setting for proxies.`

var (
	eventLabels = map[event]string{
		kill:       "Kill",
		slowDeath:  "Slow death",
		pause:      "Slow death, broker paused",
		deploy:     "Two deploys",
		deployKill: "Two deploys with SIGKILL",
		outage:     "Outage of 13 s",
		restart:    "Broker restart",
		slowStop:   "Stop during slow commits",
		poison:     "Job kills its worker",
		backlog:    "Kill, with a backlog",
		deployTen:  "Ten deploys",
		reboot:     "Three reboots",
		evict:      "Job causes SIGTERM",
		evictKill:  "Job causes SIGTERM, with SIGKILL",
		probe:      "Probe restarts the worker",
		killTwelve: "Twelve kills, with a fixed prefetch",
	}
	workerLabels = map[workerKind]string{goWork: "`Work`", goClose: "`Close`", python: "Python", command: "`leasemq work`"}
	pathLabels   = map[path]string{
		direct: "direct", overTLS: "TLS", dnat: "DNAT", dnatStated: "DNAT, stated", haproxy: "HAProxy", haproxyStated: "HAProxy, stated",
		follower: "follower",
	}
)

// writeTable writes a Markdown table with a row for each event and worker, and a column for each path.
func writeTable(w io.Writer, cells []cell, results map[cell]result) {
	writeRow := func(fields []string) { fmt.Fprintf(w, "| %s |\n", strings.Join(fields, " | ")) }
	header := []string{"event", "worker"}
	for _, p := range paths {
		header = append(header, pathLabels[p])
	}
	writeRow(header)
	fmt.Fprintln(w, strings.Repeat("|---", len(header))+"|")
	var above cell
	for _, c := range cells {
		if c.Event == above.Event && c.Worker == above.Worker {
			continue
		}
		row := []string{"", workerLabels[c.Worker]}
		if c.Event != above.Event {
			row[0] = eventLabels[c.Event]
		}
		for _, p := range paths {
			text := "–"
			if r, ok := results[cell{c.Event, c.Worker, p}]; ok {
				text = describe(c.Event, r)
			}
			row = append(row, text)
		}
		writeRow(row)
		above = c
	}
}

// describe returns the text of a cell.
func describe(e event, r result) string {
	var parts []string
	add := func(n int, one, many string) {
		if n > 0 {
			parts = append(parts, count(n, one, many))
		}
	}
	switch {
	case r.Error != "":
		return "error"
	case r.Stranded > 0:
		add(r.Stranded, "stranded", "stranded")
	case e == poison, e == probe, e == killTwelve, e.isEviction():
		add(r.Attempts, "attempt", "attempts")
	case r.Moves == 0:
		parts = append(parts, stayed.String())
	default:
		parts = append(parts, fmt.Sprintf("%.2f s", r.MaxGap.Seconds()))
	}
	add(r.Down, "worker down", "workers down")
	add(r.Overlaps, "overlap", "overlaps")
	add(r.Repeats, "ran again", "ran again")
	add(r.Losses, "loss", "losses")
	add(r.Dead, "dead", "dead")
	return strings.Join(parts, ", ")
}
