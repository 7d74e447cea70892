package node

import (
	"strings"
	"testing"
)

func TestLimitsByName(t *testing.T) {
	var l Limits
	for i, name := range LimitNames() {
		if err := l.Set(name, limitTable[i].least+i+1); err != nil {
			t.Error(err)
		}
		if l.Set(name, 0) == nil || l.Set(name, 1<<31) == nil {
			t.Errorf("%s takes every number", name)
		}
	}
	for i, x := range limitTable {
		set := l.withDefaults()
		if got := *x.value(&set); got != x.least+i+1 {
			t.Errorf("%s is %d, want %d", x.name, got, x.least+i+1)
		}
	}
	if err := l.Set("unique", 1); err == nil || !strings.Contains(err.Error(), "unique-keys") {
		t.Errorf("an unknown name: %v", err)
	}
}
