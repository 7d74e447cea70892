package attempt

import "testing"

// python/tests/test_steps_api.py has the same vector. Providers remember keys, so the algorithm must never change.
func TestKeysMatchTheirVector(t *testing.T) {
	if got, want := hashKey("6553f100-0000000000000f80", "tasks", "größe"), "de05d827-12a2-8121-846d-988922e84cb6"; got != want {
		t.Errorf("the key is %s, want %s", got, want)
	}
}
