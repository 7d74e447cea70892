package client

import (
	"fmt"
	"os"
	"regexp"
	"testing"
)

// The console parses this form.
func TestGeneratedConsumerIDNamesHostAndProcess(t *testing.T) {
	form := regexp.MustCompile(fmt.Sprintf(`^.+:%d:[A-Z2-7]{12}$`, os.Getpid()))
	if a, b := newConsumerID(), newConsumerID(); a == b || !form.MatchString(a) {
		t.Errorf("got %q and %q", a, b)
	}
}
