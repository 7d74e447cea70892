package readfault

import (
	"errors"
	"fmt"
	"io"
	"syscall"
	"testing"
)

func TestOnlyALastingMediumErrorOnAWorkingDiskOrAShortFileIsDamage(t *testing.T) {
	for _, c := range []struct {
		name      string
		reads     []error
		diskReads bool
		want      error
		damage    bool
	}{
		{"good read", []error{nil}, true, nil, false},
		{"bad sector", []error{syscall.EIO, syscall.EIO}, true, syscall.EIO, true},
		{"checksum of the file system", []error{syscall.EBADMSG, syscall.EBADMSG}, true, syscall.EBADMSG, true},
		{"short file", []error{io.ErrUnexpectedEOF}, true, io.ErrUnexpectedEOF, true},
		{"outage", []error{syscall.EIO}, false, syscall.EIO, false},
		{"outage that has just ended", []error{syscall.EIO, nil}, true, nil, false},
		{"outage that changes its error", []error{syscall.EIO, syscall.ESTALE}, true, syscall.ESTALE, false},
		{"time-out", []error{syscall.ETIMEDOUT}, true, syscall.ETIMEDOUT, false},
		{"no memory", []error{syscall.ENOMEM}, true, syscall.ENOMEM, false},
		{"unknown error", []error{errors.ErrUnsupported}, true, errors.ErrUnsupported, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			calls := 0
			err := Classify(func() error {
				if calls++; c.reads[calls-1] == nil {
					return nil
				}
				return fmt.Errorf("read: %w", c.reads[calls-1])
			}, func() bool { return c.diskReads })
			if !errors.Is(err, c.want) || IsDamage(err) != c.damage || calls != len(c.reads) {
				t.Errorf("got %v (damage: %t) after %d reads, want %v (damage: %t) after %d",
					err, IsDamage(err), calls, c.want, c.damage, len(c.reads))
			}
		})
	}
}
