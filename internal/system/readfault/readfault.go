// Package readfault decides what a failed read means.
//
// Stored data is damaged only if its bytes were read and are wrong, or if it gives a medium error while the disk reads
// other data. Every other error, known or not, says nothing about the data, so the caller must try again later.
package readfault

import (
	"errors"
	"io"
	"slices"
	"syscall"
)

// ErrDamaged is matched by every error that proves damage, and by no other.
var ErrDamaged = errors.New("the stored data is damaged")

// IsDamage reports whether err proves that this machine's copy of the data is damaged.
func IsDamage(err error) bool { return errors.Is(err, ErrDamaged) }

// IsMedium reports whether err is how the kernel reports data that a disk has lost. A disk that is disconnected gives
// the same errors, so this alone justifies only what is harmless, such as rebuilding data from another source.
func IsMedium(err error) bool {
	return err != nil && slices.ContainsFunc(mediumErrors, func(e syscall.Errno) bool { return errors.Is(err, e) })
}

// IsFailure reports whether err comes from the operating system, as opposed to data that is wrong or no longer there.
func IsFailure(err error) bool {
	_, ok := errors.AsType[syscall.Errno](err)
	return ok
}

// Classify calls read, and returns its error, which matches ErrDamaged if it proves damage. After a medium error, it
// asks diskReads whether other data can be read, and if so calls read once more, because an outage may just have ended.
// io.ErrUnexpectedEOF means that the file has lost its end.
func Classify(read func() error, diskReads func() bool) error {
	err := read()
	if IsMedium(err) && diskReads() {
		if err = read(); IsMedium(err) {
			return damage{err}
		}
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return damage{err}
	}
	return err
}

// damage marks an error without changing its text.
type damage struct{ error }

func (d damage) Unwrap() []error { return []error{d.error, ErrDamaged} }
