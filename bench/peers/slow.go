package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"github.com/leasemq/leasemq/internal/bench/meter"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/bench/slow"
)

// The clients run in this process, so a run on a slow.Machine starts this program again, inside the machine. These
// variables tell the inner program what the outer one has measured and built.
const (
	measuredEnv = "PEERS_MEASURED"
	programEnv  = "PEERS_PROGRAM"
)

func isOnSlowMachine() bool { return os.Getenv(measuredEnv) != "" }

// measuredSlowness returns nil outside a slow.Machine.
func measuredSlowness() (m *slow.Measured, err error) {
	if isOnSlowMachine() {
		err = json.Unmarshal([]byte(os.Getenv(measuredEnv)), &m)
	}
	return m, err
}

// repeatOnSlowMachine runs this program with the same arguments on a slow.Machine, which cannot download anything.
func repeatOnSlowMachine(ctx context.Context, s slow.Setting, leasemq, dir string) (err error) {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	machine, err := slow.Open(s, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, machine.Close()) }()
	fmt.Fprintln(os.Stderr, machine.Measured)
	measured, err := json.Marshal(machine.Measured)
	if err != nil {
		return err
	}
	c := exec.CommandContext(ctx, self, os.Args[1:]...)
	c.Env = append(os.Environ(), measuredEnv+"="+string(measured), programEnv+"="+leasemq)
	c.Stdout, c.Stderr = os.Stdout, os.Stderr
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGTERM) } // it stops its servers, and prints its report
	rig.EndWithParent(c)
	if err := machine.Start(c); err != nil {
		return err
	}
	return c.Wait()
}

// usage is what a run has used so far.
type usage struct{ sent, wireBytes, diskBytes int64 }

// usage leaves out the disk if the workload consumes, because some peers delete a message at its ack.
func (b *run) usage() (u usage, err error) {
	u.sent = b.sent.Load()
	if u.wireBytes, err = meter.WireBytes(); err == nil && !b.w.takes {
		u.diskBytes, err = meter.StoredBytes(b.dataDir())
	}
	return u, err
}

// runAndCountBytes runs the workload, and adds the bytes per message that it has sent, also outside the measured time.
func (b *run) runAndCountBytes(ctx context.Context, nodes int) (metrics, error) {
	before, err := b.usage()
	if err != nil {
		return metrics{}, err
	}
	f, err := b.w.run(ctx, b)
	if err != nil {
		return f, err
	}
	after, err := b.usage()
	if sent := float64(after.sent - before.sent); sent > 0 {
		f.WireBytes = float64(after.wireBytes-before.wireBytes) / sent
		f.DiskBytes = float64(after.diskBytes-before.diskBytes) / sent / float64(nodes)
	}
	return f, err
}
