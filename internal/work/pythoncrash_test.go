package work

import (
	"fmt"
	"strings"
	"testing"
)

func TestACrashOfPythonIsPlacedInTheApplication(t *testing.T) {
	stack := func(thread string, files ...string) string {
		text := thread + " (most recent call first):\n"
		for i, file := range files {
			text += fmt.Sprintf("  File %q, line %d in f\n", file, i+1)
		}
		return text + "\n"
	}
	const (
		headline, current = "Fatal Python error: Segmentation fault\n\n", "Current thread 0x00007f1c"
		packages          = "/venv/lib/python3.13/site-packages/"
		ctypes, own       = "/usr/lib/python3.13/ctypes/__init__.py", packages + "leasemq/_worker/run.py"
	)
	others := strings.Repeat(stack("Thread 0x00007f2d", "/srv/idle.py"), 200)
	for name, c := range map[string]struct{ stderr, place string }{
		"among other threads":   {headline + others + stack(current, ctypes, "/srv/img.py", "/srv/app.py", own) + others, "img.py:2"},
		"installed application": {headline + stack(current, packages+"PIL/Image.py", packages+"shop/img.py", own, "/venv/bin/leasemq"), "shop/img.py:2"},
		"named thread":          {"50%" + headline + stack(current+" [handler]", "<string>", "/srv/img.py"), "img.py:2"},
		"in a folder leasemq":   {headline + stack(current, ctypes, "/srv/leasemq/img.py", own), "img.py:2"},
		"free threading":        {headline + stack("Stack", "/srv/img.py"), "img.py:1"},
		"only a library":        {headline + stack(current, ctypes), "ctypes/__init__.py:1"},
		"lost headline":         {others + stack(current, "/srv/img.py"), "img.py:1"},
		"thread of C":           {headline + stack(current, "/srv/earlier.py") + headline + others, ":0"},
	} {
		crash := parsePythonCrash(c.stderr)
		if place := fmt.Sprint(crash.file, ":", crash.line); place != c.place || crash.line > 0 && strings.Contains(crash.traceback, "idle.py") {
			t.Errorf("%s: the place is %s, want %s; the traceback is\n%s", name, place, c.place, crash.traceback)
		}
	}
	if crash := parsePythonCrash("free(): invalid pointer"); crash != nil {
		t.Errorf("the output of another program is read as %+v", crash)
	}
}
