package protocol

import (
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// field is one line of a layout block of the reference, which explains the types. schema.json has it as it is here.
type field struct {
	Name    string  `json:"name"`
	Type    string  `json:"type"`
	Offset  *int    `json:"offset,omitempty"`  // from the start of the layout or entry; nil if it is variable
	Length  string  `json:"length,omitempty"`  // of bytes: the field that has their number
	List    string  `json:"list,omitempty"`    // of bytes[]: the list whose entries have Length
	Layout  string  `json:"layout,omitempty"`  // the layout of what is in the field
	Flag    int     `json:"flag,omitempty"`    // it is there only if this bit is set in the field flags
	Feature string  `json:"feature,omitempty"` // it is there only with this feature
	Since   int     `json:"since,omitempty"`   // it can be there only from this version of the protocol on
	Entry   []field `json:"entry,omitempty"`   // of a list
	Note    string  `json:"note,omitempty"`
}

var (
	layoutRow   = regexp.MustCompile(`^ *(\+?)(\d*)(-?) +(\S+)(?: +(.*))?$`)
	ofLayout    = regexp.MustCompile(`\bof the layout ([a-z]+)`)
	onlyFlag    = regexp.MustCompile(`\bonly with flag (\d+)`)
	onlyFeature = regexp.MustCompile(`\bonly with the feature ([A-Z_]+)`)
	fromVersion = regexp.MustCompile(`\bonly from version (\d+)`)
)

// parseField reads one line of a layout block. entry: it is a field of the entries of the list above.
func parseField(t *testing.T, layout, line string) (f field, entry bool) {
	t.Helper()
	m := layoutRow.FindStringSubmatch(line)
	if m == nil {
		t.Fatalf("%s: not a line of a layout: %q", layout, line)
	}
	name, note, _ := strings.Cut(m[5], "  ")
	f = field{Name: name, Type: m[4], Note: strings.TrimSpace(note)}
	if m[2] != "" {
		offset, _ := strconv.Atoi(m[2])
		f.Offset = &offset
	}
	if m := ofLayout.FindStringSubmatch(f.Note); m != nil {
		f.Layout = m[1]
	}
	if m := onlyFlag.FindStringSubmatch(f.Note); m != nil {
		f.Flag, _ = strconv.Atoi(m[1])
	}
	if m := onlyFeature.FindStringSubmatch(f.Note); m != nil {
		f.Feature = m[1]
	}
	if m := fromVersion.FindStringSubmatch(f.Note); m != nil {
		f.Since, _ = strconv.Atoi(m[1])
	}
	kind, optional := strings.CutSuffix(f.Type, "?")
	if f.Type = kind; optional != (f.Flag != 0 || f.Feature != "" || f.Since != 0) {
		t.Errorf("%s: %s: a question mark goes with the flag, feature or version that it depends on", layout, f.Name)
	}
	switch f.Type {
	case "layout":
		f.Layout = f.Name
	case "bytes", "bytes[]":
		f.Length = f.Name + " length"
	}
	return f, m[1] == "+"
}

// layouts reads the layout blocks of the document, by the names in their first lines.
func layouts(t *testing.T) map[string][]field {
	t.Helper()
	found := map[string][]field{}
	var names []string
	var fields []field
	list := "" // the newest one
	for line := range strings.Lines(document(t)) {
		line = strings.TrimSuffix(line, "\n")
		if info, ok := strings.CutPrefix(line, "```layout "); ok {
			names, fields = strings.Split(info, ", "), []field{}
			continue
		}
		if names == nil || line == "empty" {
			continue
		}
		if line == "```" {
			for _, name := range names {
				if _, twice := found[name]; twice {
					t.Errorf("two layouts of %s", name)
				}
				found[name] = fields
			}
			names = nil
			continue
		}
		f, entry := parseField(t, names[0], line)
		switch f.Type {
		case "list":
			list = f.Name
		case "bytes[]":
			f.List = list
		}
		if !entry {
			fields = append(fields, f)
			continue
		}
		if len(fields) == 0 || fields[len(fields)-1].Type != "list" {
			t.Fatalf("%s: %s belongs to no list", names[0], f.Name)
		}
		last := &fields[len(fields)-1]
		last.Entry = append(last.Entry, f)
	}
	return found
}
