package slow

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const (
	numSamples = 41
	// diskSamples of a tenth of a second each are written, because the kernel enforces a limit in slices of that length.
	diskSamples = 10
)

// measure runs on the Machine's thread, and so meets what the programs will meet.
func measure(s Setting, dir string) (m Measured, err error) {
	f, err := os.CreateTemp(dir, "probe-")
	if err != nil {
		return m, err
	}
	defer func() { err = errors.Join(err, f.Close(), os.Remove(f.Name())) }()
	overwrite := func(data []byte) error {
		_, err := f.WriteAt(data, 0)
		return errors.Join(err, unix.Fdatasync(int(f.Fd())))
	}
	page := make([]byte, 4096)
	if m.Flush, err = medianTime(func() error { return overwrite(page) }); err != nil {
		return m, fmt.Errorf("measuring flushes: %w", err)
	}
	if m.RoundTrip, err = measureRoundTrip(); err != nil {
		return m, fmt.Errorf("measuring round trips: %w", err)
	}
	if s.DiskMBps == 0 {
		return m, nil
	}
	data := make([]byte, min(s.DiskMBps, 1000)*1e6/diskSamples)
	rand.Read(data)
	var began time.Time
	for i := range 1 + diskSamples {
		if i == 1 { // the first write uses up the allowance of the idle time
			began = time.Now()
		}
		if err := overwrite(data); err != nil {
			return m, fmt.Errorf("measuring the disk: %w", err)
		}
	}
	m.DiskMBps = float64(diskSamples*len(data)) / 1e6 / time.Since(began).Seconds()
	return m, nil
}

func measureRoundTrip() (time.Duration, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return 0, err
	}
	defer listener.Close()
	client, err := net.DialTimeout("tcp", listener.Addr().String(), 10*time.Second)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	server, err := listener.Accept()
	if err != nil {
		return 0, err
	}
	defer server.Close()
	message := []byte{0}
	pass := func(from, to net.Conn) error {
		if _, err := from.Write(message); err != nil {
			return err
		}
		_, err := to.Read(message)
		return err
	}
	return medianTime(func() error { return errors.Join(pass(client, server), pass(server, client)) })
}

func medianTime(f func() error) (time.Duration, error) {
	times := make([]time.Duration, numSamples)
	for i := range times {
		began := time.Now()
		if err := f(); err != nil {
			return 0, err
		}
		times[i] = time.Since(began)
	}
	slices.Sort(times)
	return times[numSamples/2], nil
}
