package work

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// pythonCrash is what Python's faulthandler has printed about a crash in C. It prints the stacks of all threads, in an
// order that varies, so the end of its output does not identify the bug.
type pythonCrash struct {
	headline  string // may be empty
	file      string // empty if the thread that crashed ran no Python code
	line      int
	traceback string // the output without the other threads
}

// maxCrashStackBytes leaves a part of the stored traceback for the output before the crash.
const maxCrashStackBytes = 6 << 10

var (
	crashedStackPattern = regexp.MustCompile(`(?m)^(Current thread .*|Stack) \(most recent call first\):(\n  .*)*`)
	pythonFramePattern  = regexp.MustCompile(`(?m)^  File "(.*)", line (\d+) in `)
	// libraryPattern matches the directory of an installed module, and the names of code without a file.
	libraryPattern  = regexp.MustCompile(`^(.*/((site|dist)-packages|lib(64)?/python3[\w.]*)/|<)`)
	ownFramePattern = regexp.MustCompile(`/leasemq/(_|django/|(step|otel)\.py$)`)
)

// parsePythonCrash reads the last crash in a child's standard error, or returns nil. With very many threads, stderr may
// begin after the headline.
func parsePythonCrash(stderr string) *pythonCrash {
	c, dump := new(pythonCrash), stderr
	if i := strings.LastIndex(stderr, "Fatal Python error: "); i >= 0 {
		c.headline, dump, _ = strings.Cut(stderr[i:], "\n")
		c.traceback = stderr[:i] + c.headline + "\n\n"
	}
	stack := crashedStackPattern.FindString(dump)
	if stack == "" && c.headline == "" {
		return nil
	} else if stack == "" {
		stack = strings.TrimSpace(dump)
	} else if frames := pythonFramePattern.FindAllStringSubmatch(stack, -1); frames != nil {
		frame := applicationFrame(frames)
		c.file = portablePath(frame[1])
		c.line, _ = strconv.Atoi(frame[2])
	}
	c.traceback += firstBytes(stack, maxCrashStackBytes)
	return c
}

// applicationFrame returns the innermost frame of the application, because that of a library would be the same for many
// bugs. If the application is installed like a library, it returns the function that the package leasemq has called.
func applicationFrame(frames [][]string) []string {
	own := slices.IndexFunc(frames, func(frame []string) bool { return ownFramePattern.MatchString(frame[1]) })
	for i, frame := range frames {
		if i == own-1 || !libraryPattern.MatchString(frame[1]) {
			return frame
		}
	}
	return frames[0]
}

// portablePath returns the end of a Python file's path that is the same on every machine and in every deployment.
func portablePath(file string) string {
	if library := libraryPattern.FindString(file); strings.HasSuffix(library, "/") {
		return file[len(library):]
	}
	dir, _ := os.Getwd()
	dir, _ = filepath.EvalSymlinks(dir)
	if inner, ok := strings.CutPrefix(file, dir+"/"); ok && dir != "" {
		return inner
	}
	return filepath.Base(file)
}
