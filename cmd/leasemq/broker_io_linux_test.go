package main

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/system/filemap"
)

// mapsByDefault reports whether a new broker in t.TempDir gets the write mode mapped.
func mapsByDefault(t *testing.T) bool {
	var disk unix.Statfs_t
	noError(t, unix.Statfs(t.TempDir(), &disk))
	return (disk.Type == unix.EXT4_SUPER_MAGIC || disk.Type == unix.XFS_SUPER_MAGIC) && os.Getpagesize() == 4<<10 && filemap.CanPopulate()
}

func TestBrokerMapsItsLogAndABusyQueueUnlessStaged(t *testing.T) {
	if !mapsByDefault(t) {
		t.Skip("mapped mode is not the default on this system")
	}
	const busyBlocks = 16
	for mode, wantMapped := range map[string]bool{"auto": true, "staged": false} {
		dir := t.TempDir()
		b := startBroker(t, dir, "", "--io", mode)
		commandLine(t, b, "topic create busy --queues 1")
		sendBlock := func() { at(t, b, strings.Repeat("x\n", consumequeue.BlockEntries), "send", "--topic", "busy") }
		for range busyBlocks {
			sendBlock()
		}
		eventually(t, "the mappings of --io "+mode, func() error {
			sendBlock() // the broker may have written several blocks at once
			maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", b.PID()))
			noError(t, err)
			for _, part := range []string{"/log/", "/queues/"} {
				if got := strings.Contains(string(maps), dir+part); got != wantMapped {
					return fmt.Errorf("%s is mapped: %v", part, got)
				}
			}
			return nil
		})
	}
}
