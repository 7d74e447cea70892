package hostport

import "testing"

func TestParseFillsInWhatIsMissing(t *testing.T) {
	t.Parallel()
	for typed, want := range map[string]string{
		"127.0.0.1:7650": "127.0.0.1:7650", "localhost:80": "localhost:80", "broker.example.org": "broker.example.org:7650",
		"localhost": "localhost:7650", " localhost ": "localhost:7650", "10.0.0.5": "10.0.0.5:7650", ":7651": ":7651", "7651": "127.0.0.1:7651",
		"::1": "[::1]:7650", "[::1]": "[::1]:7650", "[::1]:80": "[::1]:80", "fe80::1%eth0": "[fe80::1%eth0]:7650", "::": "[::]:7650", "127.0.0.1:0": "127.0.0.1:0",
	} {
		if got, err := Parse(typed, "7650"); err != nil || got != want {
			t.Errorf("%q is %q, %v; want %q", typed, got, err, want)
		}
	}
	for _, typed := range []string{"", " ", "tcp://localhost:7650", "localhost/x", "a b", "localhost:99999", "localhost:", ":", "localhost:seven", "99999", "1:2:3", "[::1", "[x]:1:2", "me@there"} {
		if got, err := Parse(typed, "7650"); err == nil {
			t.Errorf("%q is taken for %q", typed, got)
		}
	}
}
