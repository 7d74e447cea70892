// Package errtree inspects each branch of a joined error. errors.Is cannot do that, because it stops at the first match.
package errtree

import (
	"errors"
	"slices"
)

// AppendBranches appends the errors that err joins, at any depth, or err itself if it joins none. Each keeps the
// wrappers below its last join.
func AppendBranches(list []error, err error) []error {
	for inner := err; inner != nil; inner = errors.Unwrap(inner) {
		var joined []error
		switch e := inner.(type) {
		case interface{ Unwrap() []error }:
			joined = e.Unwrap()
		case interface{ WrappedErrors() []error }: // hashicorp/go-multierror
			joined = e.WrappedErrors()
		case interface{ Errors() []error }: // the aggregates of Kubernetes
			joined = e.Errors()
		}
		before := len(list)
		for _, branch := range joined {
			if branch != nil {
				list = AppendBranches(list, branch)
			}
		}
		if len(list) > before {
			return list
		}
	}
	return append(list, err)
}

// IsOnly reports whether each branch of err matches target.
func IsOnly(err, target error) bool {
	return errors.Is(err, target) &&
		!slices.ContainsFunc(AppendBranches(nil, err), func(branch error) bool { return !errors.Is(branch, target) })
}
