package work

import (
	"bytes"
	"regexp"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"
)

// tail keeps at least the last tailBytes of a stream, and at most twice as many.
type tail struct {
	mu   sync.Mutex
	kept []byte
}

// tailBytes is enough for an error message followed by a deep stack trace.
const tailBytes = 64 << 10

func (t *tail) add(b []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.kept = append(t.kept, b[max(len(b)-tailBytes, 0):]...)
	if len(t.kept) > 2*tailBytes {
		t.kept = t.kept[:copy(t.kept, t.kept[len(t.kept)-tailBytes:])]
	}
}

func (t *tail) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.kept = t.kept[:0]
}

func (t *tail) text() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(bytes.TrimSpace(bytes.ToValidUTF8(t.kept, []byte("?"))))
}

// end returns the last lines of the stream, with at most n bytes.
func (t *tail) end(n int) string { return lastLines(t.text(), n) }

var (
	// headlinePattern matches the line on which a runtime reports an uncaught error.
	headlinePattern = regexp.MustCompile(`^((\w[\w.$]*)?(Error|Exception)\b|panic: |(?i:fatal( python)? error: )|PHP Fatal|` +
		`Uncaught |Unhandled exception|Caused by: |thread '.* panicked at |\S+:\d+:in )`)
	// framePattern matches a stack frame, which reveals the headline of an error whose type has an unusual name.
	framePattern = regexp.MustCompile(`^\s+at \S`)
	// noisePattern matches what follows a headline without explaining it: indented frames, and the last words of
	// runtimes and launchers.
	noisePattern = regexp.MustCompile(`^(\s|}?$|#\d+ |Stack trace:|Node\.js v|npm (error|ERR!|notice)|Extension modules: )`)
)

// errorText returns at most n bytes that best explain a failure. That is usually the end of the stream. But many
// runtimes print the message before a long stack trace, so the text starts at the last headline if the end lacks it.
func (t *tail) errorText(n int) string {
	text := t.text()
	end := lastLines(text, n)
	lines := strings.Split(text, "\n")
	i := lastHeadline(lines)
	if i < 0 || strings.Contains(end, lines[i]) {
		return end
	}
	headline := lines[i]
	rest := strings.Join(slices.DeleteFunc(lines[i+1:], noisePattern.MatchString), "\n")
	if rest == "" {
		return firstBytes(headline, n)
	}
	// The error may have been handled, so the last lines keep a share.
	headline = firstBytes(headline, max(n*2/3, n-len(rest)-1))
	return headline + "\n" + lastLines(rest, n-len(headline)-1)
}

// lastHeadline returns the index of the last line that starts an error report, or -1.
func lastHeadline(lines []string) int {
	aboveFrame := -1
	for i, line := range slices.Backward(lines) {
		switch {
		case headlinePattern.MatchString(line):
			return i
		case noisePattern.MatchString(line):
			if aboveFrame >= 0 { // the lines of the message have ended
				return aboveFrame
			}
		case aboveFrame < 0 && i+1 < len(lines) && framePattern.MatchString(lines[i+1]):
			aboveFrame = i
		}
	}
	return aboveFrame
}

// firstBytes returns at most n bytes of whole characters from the start of text.
func firstBytes(text string, n int) string {
	return strings.ToValidUTF8(text[:min(len(text), n)], "")
}

// lastLines returns at most n bytes from the end of text. It starts at a line if a whole line fits.
func lastLines(text string, n int) string {
	if len(text) <= n {
		return text
	}
	if _, lines, found := strings.Cut(text[len(text)-n-1:], "\n"); found {
		return strings.TrimSpace(lines)
	}
	for text = text[len(text)-n:]; len(text) > 0 && !utf8.RuneStart(text[0]); {
		text = text[1:]
	}
	return text
}
