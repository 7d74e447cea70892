package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"
)

const (
	// parallelHeapTrials keeps the maxLargeHeaps in use while some of their trials wait for a session timeout.
	parallelHeapTrials = 5
	// maxRounds is how often a cell runs while chance may explain all of its findings.
	maxRounds = 3
	// startInterval spreads the starts of trials, which need most of their CPU time then.
	startInterval = 400 * time.Millisecond
	maxTrialTime  = 10 * time.Minute
)

// pairing names the versions of a trial.
type pairing struct{ Workers, Broker version }

func (p pairing) String() string {
	if p.Workers == p.Broker {
		return p.Broker.Name
	}
	return "workers of " + p.Workers.Name + ", broker of " + p.Broker.Name
}

// runner runs cells side by side, and judges them.
type runner struct {
	dir, logDir string
	python      string
	pairings    []pairing // the last one is the previous release
	judge       judge
}

// verdict is the outcome of a cell.
type verdict struct {
	results  []result // of the last round, for each pairing
	failures []string
	notes    []string // named differences, and the findings of earlier rounds
}

func (r *runner) runCells(ctx context.Context, cells []cell, parallel int) []verdict {
	verdicts := make([]verdict, len(cells))
	starts := rate.NewLimiter(rate.Every(startInterval), 1)
	order := rand.Perm(len(cells)) // neighbors would need the CPU at the same moments
	var lanes sync.WaitGroup
	for hasLargeHeap, limit := range map[bool]int{false: parallel, true: parallelHeapTrials} {
		lanes.Go(func() {
			var lane errgroup.Group
			lane.SetLimit(limit)
			for _, i := range order {
				if c := cells[i]; c.hasLargeHeap() == hasLargeHeap {
					lane.Go(func() error {
						verdicts[i] = r.runCell(ctx, c, starts)
						return nil
					})
				}
			}
			lane.Wait()
		})
	}
	lanes.Wait()
	return verdicts
}

func (r *runner) runCell(ctx context.Context, c cell, starts *rate.Limiter) (v verdict) {
	for round := 1; ; round++ {
		v.results, v.failures = nil, nil
		for i, p := range r.pairings {
			if starts.Wait(ctx) != nil {
				return v
			}
			logName := fmt.Sprintf("%s.round%d.table%d.log", strings.ReplaceAll(c.String(), "/", "."), round, i+1)
			got := r.runTrial(ctx, trialSpec{c, p, r.python, r.dir}, logName)
			fmt.Fprintf(os.Stderr, "%-36v %-14v %s %s\n", c, p, describe(c.Event, got), got.Error)
			v.results = append(v.results, got)
		}
		isCertain, previous := false, len(r.pairings)-1
		for i, p := range r.pairings[:previous] {
			found, excuse := r.judge.check(c, v.results[i], v.results[previous])
			for _, f := range found {
				v.failures = append(v.failures, fmt.Sprintf("`%v` (%v): %s", c, p, f.text))
				isCertain = isCertain || !f.mayBeChance
			}
			if note := fmt.Sprintf("Named difference in `%v`: %s", c, excuse); excuse != "" && !slices.Contains(v.notes, note) {
				v.notes = append(v.notes, note)
			}
		}
		if len(v.failures) == 0 || isCertain || round == maxRounds {
			return v
		}
		for _, failure := range v.failures {
			v.notes = append(v.notes, fmt.Sprintf("Repeated after round %d of %s", round, failure))
		}
	}
}

// runTrial runs this program again in new namespaces. When that process ends, the kernel removes all that it has made.
func (r *runner) runTrial(ctx context.Context, spec trialSpec, logName string) (got result) {
	ctx, cancel := context.WithTimeout(ctx, maxTrialTime)
	defer cancel()
	log, err := os.Create(filepath.Join(r.logDir, logName))
	if err != nil {
		return result{Error: err.Error()}
	}
	defer log.Close()
	encoded, _ := json.Marshal(spec)
	c := exec.CommandContext(ctx, "/proc/self/exe")
	c.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "LEASEMQ_") })
	c.Env = append(c.Env, trialEnv+"="+string(encoded))
	c.Stderr, c.SysProcAttr = log, newNamespaces()
	out, err := c.Output()
	if err == nil {
		err = json.Unmarshal(out, &got)
	}
	if err != nil {
		return result{Error: fmt.Sprintf("the trial has no result: %v; see %s", err, logName)}
	}
	return got
}

func newNamespaces() *syscall.SysProcAttr {
	a := &syscall.SysProcAttr{
		Cloneflags:   syscall.CLONE_NEWNET | syscall.CLONE_NEWPID,
		Unshareflags: syscall.CLONE_NEWNS, // Go also makes all mounts private
		Pdeathsig:    syscall.SIGKILL,
		Setsid:       true, // Linux shares the CPU among sessions first, so a busy trial delays the others less
	}
	if os.Geteuid() != 0 {
		a.Cloneflags |= syscall.CLONE_NEWUSER
		a.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		a.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	}
	return a
}

// report writes a table for each pairing, and the findings. It returns the number of cells that have failed.
func (r *runner) report(w io.Writer, cells []cell, verdicts []verdict) (failed int) {
	for i, p := range r.pairings {
		results := map[cell]result{}
		for j, c := range cells {
			results[c] = verdicts[j].results[i]
		}
		fmt.Fprintf(w, "## Table %d: %v\n\n", i+1, p)
		writeTable(w, cells, results)
		fmt.Fprintln(w)
	}
	fmt.Fprintf(w, "%s\n\n", legend)
	for _, v := range verdicts {
		for _, note := range v.notes {
			fmt.Fprintln(w, "-", note)
		}
	}
	for _, v := range verdicts {
		for _, failure := range v.failures {
			fmt.Fprintln(w, "- FAILED:", failure)
		}
		if len(v.failures) > 0 {
			failed++
		}
	}
	return failed
}
