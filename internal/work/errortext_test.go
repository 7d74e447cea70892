package work

import (
	"strings"
	"testing"
	"unicode/utf8"
)

func TestErrorTextKeepsTheMessageOfATrace(t *testing.T) {
	frames := func(frame string) string { return strings.Repeat(frame+"\n", 200) }
	node := frames("    at Module._compile (node:internal/modules/cjs/loader:1521:14)")
	const refused = "Error: smtp refused"
	for name, c := range map[string]struct{ output, start, end string }{
		"node": {"/app/a.js:1\nthrow new Error(text)\n^\n\n" + refused + "\n" + node + "\nNode.js v20.20.2\n", refused, refused},
		"node with fields, under npm": {
			refused + "\n" + node + "  code: 'EAUTH'\n}\n\nNode.js v20.20.2\n" + frames("npm error code 1"), refused, refused,
		},
		"unusual type": {"log\n\nRefusal: smtp\n" + node, "Refusal: smtp", "Refusal: smtp"},
		"two lines":    {refused + "\n550 no such user\n" + node, refused, refused + "\n550 no such user"},
		"java": {
			"Exception in thread \"main\" java.lang.RuntimeException: wrapped\n" + frames("\tat A.main(A.java:3)") +
				"Caused by: java.io.IOException: smtp refused\n" + frames("\tat A.send(A.java:9)") + "\t... 1 more\n",
			"Caused by: java.io.IOException: smtp refused", "smtp refused",
		},
		"go":   {"panic: smtp refused\n\ngoroutine 1 [running]:\n" + frames("main.f()\n\t/app/a.go:4 +0x25"), "panic: smtp refused", "main.f()"},
		"ruby": {"a.rb:2:in 'f': smtp refused (RuntimeError)\n" + frames("\tfrom a.rb:5:in 'g'"), "a.rb:2:in 'f': smtp", "(RuntimeError)"},
		"php":  {"PHP Fatal error:  Uncaught Exception: smtp refused\nStack trace:\n" + frames("#0 /a.php(3): f()"), "PHP Fatal", "smtp refused"},
		"python": {
			"Traceback (most recent call last):\n" + frames(`  File "a.py", line 1, in f`) + "OSError: smtp refused\n",
			`File "a.py"`, "OSError: smtp refused",
		},
		"segmentation fault": {
			"Fatal Python error: Segmentation fault\n\n" + frames(`  File "a.py", line 1 in f`) + "\nExtension modules: numpy\n",
			"Fatal Python error: Segmentation fault", "fault",
		},
		"long message":  {"ValueError: " + strings.Repeat("é", 500), "ValueError: éé", "é"},
		"handled error": {"Error: retrying\n" + node + frames("working") + "disk full\n", "Error: retrying", "disk full"},
	} {
		var kept tail
		kept.add([]byte(strings.Repeat("an earlier line\n", 20_000)))
		kept.add([]byte(c.output))
		got := kept.errorText(241)
		if !strings.HasPrefix(got, c.start) || !strings.HasSuffix(got, c.end) || len(got) > 241 || !utf8.ValidString(got) {
			t.Errorf("%s: got %q, want a text from %q to %q", name, got, c.start, c.end)
		}
	}
}
