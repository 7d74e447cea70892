package jobsearch

import (
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
)

// Filter applies the terms of a search to the jobs of a list. It is a client.JobFilter, and not safe for concurrent use.
type Filter struct {
	terms     []term
	candidate candidate
}

// NewFilter parses the text of a list's filter. It returns the terms about the list's own fields as rest, except those
// that a search knows too. f is nil if no other term remains.
func NewFilter(text string, fields []string) (f *Filter, rest string) {
	var terms []term
	for _, t := range parseTerms(text) {
		name, _, hasField := strings.Cut(t.source, ":")
		if hasField && slices.Contains(fields, name) && !isMessageField(name) {
			rest += t.source + " "
		} else {
			terms = append(terms, t)
		}
	}
	if len(terms) == 0 {
		return nil, rest
	}
	return &Filter{terms: terms}, rest
}

func isMessageField(name string) bool { return name == "task" || name == "tag" || name == "key" }

// Selects reports whether each term matches m as in a search, is its ID, or is a part of its tag or of shown, which is
// the text that the list shows about the job.
func (f *Filter) Selects(m *client.StoredMessage, shown string) bool {
	f.candidate.StoredMessage, f.candidate.hasBody = m, false
	shown = strings.ToLower(shown + "\n" + m.Tag())
	for i := range f.terms {
		if t := &f.terms[i]; !strings.Contains(shown, string(t.word)) && !t.matches(&f.candidate) && t.text != m.ID.String() {
			return false
		}
	}
	return true
}
