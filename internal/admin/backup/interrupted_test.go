package backup

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// TestInterruptedAtEveryStep kills the process that makes a backup between any two of its steps. What it leaves
// restores as the old backup or as the new one, and the next backup into it is whole.
func TestInterruptedAtEveryStep(t *testing.T) {
	testsize.NeedTime(t)
	r := start(t, testdir.New(t))
	if err := r.CreateTopicWith(within(t), "t", client.TopicOptions{Queues: 1}); err != nil {
		t.Fatal(err)
	}
	names := func(from, to int) (list []string) {
		for n := from; n < to; n++ {
			list = append(list, fmt.Sprint(n))
		}
		return list
	}
	const old, all = 100, 250
	r.send(names(0, old)...)
	dir := testdir.New(t)
	if _, err := ToDirectory(within(t), r.Client, dir, Options{}); err != nil {
		t.Fatal(err)
	}
	r.send(names(old, all)...)
	if _, err := r.engine.Snapshot(); err != nil {
		t.Fatal(err)
	}
	var left []string
	afterStep = func() { left = append(left, copyTree(t, dir)) }
	defer func() { afterStep = func() {} }()
	if _, err := ToDirectory(within(t), r.Client, dir, Options{}); err != nil {
		t.Fatal(err)
	}
	afterStep = func() {}
	t.Logf("%d steps", len(left))
	seen := map[int]int{}
	restored := func(from string) int {
		t.Helper()
		data := testdir.New(t)
		if _, err := FromDirectory(within(t), from, data, nil); err != nil {
			t.Fatal(err)
		}
		b := start(t, data)
		defer b.stop()
		got := b.drain("g")
		for _, name := range names(0, len(got)) {
			if got[name] == nil {
				t.Errorf("of %d messages %s is missing", len(got), name)
			}
		}
		return len(got)
	}
	for i, from := range left {
		if i%3 == 0 { // a restore alone finishes what is whole
			n := restored(copyTree(t, from))
			if seen[n]++; n != old && n != all {
				t.Errorf("step %d: %d messages, want %d or %d", i, n, old, all)
			}
		}
		report, err := ToDirectory(within(t), r.Client, from, Options{})
		if err != nil {
			t.Fatalf("step %d: %v", i, err)
		}
		if _, err := Verify(within(t), from, nil); err != nil {
			t.Errorf("step %d: %v", i, err)
		}
		if i > len(left)/2 && report.Copied > report.Bytes()/2 {
			t.Errorf("step %d: %d of %d bytes were copied again", i, report.Copied, report.Bytes())
		}
		if i%5 == 0 {
			if n := restored(from); n != all {
				t.Errorf("step %d, done again: %d messages, want %d", i, n, all)
			}
		}
	}
	if len(seen) != 2 {
		t.Errorf("restores gave %v messages, want the old and the new backup", slices.Sorted(maps.Keys(seen)))
	}
}
