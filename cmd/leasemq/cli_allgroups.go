package main

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
)

// groupScope is the --group flag of a list: one group, or all groups if it is empty.
type groupScope string

func (s *groupScope) addTo(c *cobra.Command) {
	c.Flags().Var(s, "group", "show only this group (default: all groups)")
}

func (s groupScope) Type() string   { return "string" }
func (s groupScope) String() string { return string(s) }

func (s *groupScope) Set(name string) error {
	if *s = groupScope(name); name == "" { // probably an unset variable in a script
		return errors.New("a name is needed")
	}
	return nil
}

func (s groupScope) all() bool { return s == "" }

// words returns the group's name or "all groups", for use in a sentence.
func (s groupScope) words() string { return cmp.Or(string(s), "all groups") }

// column returns text and a tab as the first cell of a row. It returns "" for a single group, whose list has no GROUP
// column.
func (s groupScope) column(text string) string {
	if s.all() {
		return text + "\t"
	}
	return ""
}

// skips reports whether a list of all groups should skip the group that returned err: the group was just deleted, is
// assigned and so has no leases, or is hidden from the user.
func (s groupScope) skips(err error) bool {
	return s.all() && (errors.Is(err, client.ErrGroupNotFound) || errors.Is(err, client.ErrGroupMode) ||
		errors.Is(err, client.ErrNotAllowed))
}

// groupsIn returns the names of the groups in a scope, sorted.
func (a *app) groupsIn(ctx context.Context, c *client.Client, s groupScope) ([]string, error) {
	if !s.all() {
		return []string{string(s)}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	names, err := groupNames(ctx, c)
	slices.Sort(names)
	return names, err
}

// inGroup is a row of a list, with the group that it belongs to.
type inGroup[T any] struct {
	group string
	row   T
}

// rowsOfGroups yields the rows of one group after the other, and ends at the first error that s does not skip.
func rowsOfGroups[T any](
	s groupScope, groups []string, list func(group string) iter.Seq2[*T, error],
) iter.Seq2[inGroup[T], error] {
	return func(yield func(inGroup[T], error) bool) {
		for _, group := range groups {
			for row, err := range list(group) {
				if s.skips(err) {
					break
				}
				if err != nil {
					yield(inGroup[T]{}, err)
					return
				}
				if !yield(inGroup[T]{group, *row}, nil) {
					return
				}
			}
		}
	}
}
