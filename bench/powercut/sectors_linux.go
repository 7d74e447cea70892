package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/bench/powercut/internal/disk"
	"github.com/leasemq/leasemq/codec"
)

const (
	// sectorJobs is the number of jobs in the scenario sectors. They fill a few segments.
	sectorJobs = 6000
	// maxLostBytes is the size of one block of the disk and of the two records that cross its edges.
	maxLostBytes = 4096 + 2*codec.MaxBlockRecordBytes
)

// runSectors makes a sector unreadable under a job, first in a cluster and then on a single broker.
func (s *series) runSectors(ctx context.Context, fileSystem string) (summary string, err error) {
	var jobs strings.Builder
	for i := range sectorJobs {
		fmt.Fprintf(&jobs, "job-%05d.", i)
		for range s.random.IntN(80) {
			fmt.Fprintf(&jobs, "%x", s.random.Uint64())
		}
		jobs.WriteByte('\n')
	}
	if err := os.WriteFile(filepath.Join(s.dir, "jobs"), []byte(jobs.String()), 0o600); err != nil {
		return "", err
	}
	if err := s.checkSectorRepair(ctx, fileSystem, false); err != nil {
		return "", fmt.Errorf("cluster: %w", err)
	}
	if err := s.checkSectorRepair(ctx, fileSystem, true); err != nil {
		return "", fmt.Errorf("cluster without snapshots: %w", err)
	}
	if err := s.checkWaysOffADyingDisk(ctx, fileSystem); err != nil {
		return "", fmt.Errorf("single broker: %w", err)
	}
	return "a cluster repaired a sector; a broker with one was backed up and became a cluster", nil
}

// checkSectorRepair checks that a leader delivers the jobs of a lost sector, and writes that sector again. If its start
// must replay the sector, the node replaces its files instead.
func (s *series) checkSectorRepair(ctx context.Context, fileSystem string, replayed bool) error {
	snapshotEvery := map[bool]string{false: "512KiB", true: "1GiB"}[replayed]
	err := cmp.Or(s.configure(3, "--segment-size", "1MiB", "--snapshot-every", snapshotEvery), s.storeJobs(ctx, fileSystem))
	if err == nil && !replayed {
		err = s.awaitSnapshot(ctx)
	}
	if err = cmp.Or(err, s.loseSector()); err != nil {
		return err
	}
	if err := s.boot(ctx); err != nil {
		return err
	}
	if err := s.repeatUntil(ctx, `n0 .*leader`, "cluster transfer n0", "cluster list"); err != nil {
		return err
	}
	if err := s.wantJobs(ctx, sectorJobs); err != nil {
		return err
	}
	var lost int
	if err := s.array.Call("Array.LostBlocks", 0, &lost); err != nil || lost > 0 && !replayed {
		return cmp.Or(err, fmt.Errorf("%d blocks are still unreadable", lost))
	}
	s.nodes = nil // they have reported damage, which is right here
	if err := s.cut("sector"); err != nil {
		return err
	}
	return s.verify(ctx)
}

// checkWaysOffADyingDisk checks that a broker with a lost sector under a done job can be backed up and become a cluster.
func (s *series) checkWaysOffADyingDisk(ctx context.Context, fileSystem string) error {
	err := cmp.Or(s.configure(1, "--segment-size", "1MiB"), s.storeJobs(ctx, fileSystem, popJobs, "send --topic jobs job-99999."))
	if err != nil {
		return err
	}
	if err := cmp.Or(s.shutDown(ctx), s.loseSector(), s.boot(ctx)); err != nil {
		return err
	}
	output, err := s.leasemq(ctx, "backup", s.path(1, "backup"))
	if err != nil {
		return err
	}
	if warnings := lostBytes.FindAllStringSubmatch(output, -1); len(warnings) != 1 {
		return fmt.Errorf("the backup gave %d warnings instead of one: %s", len(warnings), output)
	} else if n, _ := strconv.Atoi(warnings[0][1]); n > maxLostBytes {
		return fmt.Errorf("one unreadable block cost the backup %d bytes", n)
	}
	if _, err := s.leasemq(ctx, "restore", s.path(1, "backup"), "--data", s.path(1, "restored")); err != nil {
		return err
	}
	if err := s.shutDown(ctx); err != nil {
		return err
	}
	s.nodeArgs[0] = append(s.nodeArgs[0], "--data", s.path(1, "restored"))
	if err := cmp.Or(s.boot(ctx), s.wantJobs(ctx, 1), s.shutDown(ctx)); err != nil {
		return fmt.Errorf("restored broker: %w", err)
	}
	if err := cmp.Or(s.configure(3, "--segment-size", "1MiB"), s.boot(ctx)); err != nil {
		return err
	}
	if err := s.repeatUntil(ctx, `(?s)n1 [^\n]*leader.*n2 [^\n]*follower`, "cluster transfer n1", "cluster list"); err != nil {
		return err
	}
	err = s.wantJobs(ctx, 1)
	s.nodes = nil
	return err
}

// storeJobs starts the brokers on new file systems, sends the jobs, and runs more commands.
func (s *series) storeJobs(ctx context.Context, fileSystem string, more ...string) error {
	if err := s.format(fileSystem, disk.Count); err != nil {
		return err
	}
	if err := s.boot(ctx); err != nil {
		return err
	}
	commands := []string{"topic create jobs --queues 1", "group create workers --topic jobs", "send --topic jobs --file jobs"}
	for _, command := range append(commands, more...) {
		if _, err := s.leasemq(ctx, words(command)...); err != nil {
			return err
		}
	}
	return nil
}

// awaitSnapshot waits until the broker on disk 0 has a snapshot that covers the jobs which loseSector chooses from.
func (s *series) awaitSnapshot(ctx context.Context) error {
	for began := time.Now(); time.Since(began) < patience && ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		if lateSnapshot.MatchString(s.nodes[0].output()) {
			return nil
		}
	}
	return errors.New("the broker on disk 0 takes no snapshot")
}

// loseSector empties the page cache by a cut, and makes the sector of one job unreadable on disk 0.
func (s *series) loseSector() error {
	if err := s.cut("sector"); err != nil {
		return err
	}
	return s.call("Lose", disk.Loss{Disk: 0, Text: fmt.Sprintf("job-%05d.", sectorJobs/10+s.random.IntN(sectorJobs/2))})
}

const popJobs = "pop --topic jobs --group workers --until-empty --await 2s"

var (
	jobPattern   = regexp.MustCompile(`job-\d{5}\.`)
	lateSnapshot = regexp.MustCompile(`"snapshot taken" position=[3-9]\d{6}`)
	lostBytes    = regexp.MustCompile(`warning: .* is damaged: (\d+) bytes`)
)

// wantJobs pops all jobs of the group, and fails unless there are n.
func (s *series) wantJobs(ctx context.Context, n int) error {
	output, err := s.leasemq(ctx, words(popJobs)...)
	if got := len(jobPattern.FindAllString(output, -1)); err == nil && got != n {
		return fmt.Errorf("the group got %d jobs instead of %d", got, n)
	}
	return err
}

// repeatUntil runs a command, which may fail, until the output of a query matches a pattern.
func (s *series) repeatUntil(ctx context.Context, pattern, command, query string) error {
	for began := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		_, _ = s.leasemq(ctx, words(command)...)
		output, err := s.leasemq(ctx, words(query)...)
		if err == nil && regexp.MustCompile(pattern).MatchString(output) {
			return nil
		}
		if time.Since(began) > patience || ctx.Err() != nil {
			return fmt.Errorf("%q had no effect for %v: %s", command, patience, output)
		}
	}
}
