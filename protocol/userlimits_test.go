package protocol

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
)

// TestUserLimits: the table has no gaps, and the documents have the same one.
func TestUserLimits(t *testing.T) {
	reference, err := os.ReadFile("../docs/reference/limits.md")
	if err != nil {
		t.Fatal(err)
	}
	for i, x := range UserLimitTypes {
		if int(x.Number) != i+1 || UserLimitNumbered(x.Number).Name != x.Name || UserLimitNamed(x.Name).Number != x.Number {
			t.Errorf("limit %d %s is not where its number says", x.Number, x.Name)
		}
		if row := fmt.Sprintf("\n| `%s` | %s | %s |", x.Name, x.Unit, x.Meaning); !strings.Contains(string(reference), row) {
			t.Errorf("limits.md does not have%s", row)
		}
	}
	if UserLimitNumbered(0) != nil || UserLimitNumbered(uint8(len(UserLimitTypes)+1)) != nil || UserLimitNamed("x") != nil {
		t.Error("there is a limit that is not in the table")
	}
}

func TestDocumentHasTheUserLimits(t *testing.T) {
	var rows [][]string
	for _, x := range UserLimitTypes {
		least, most := UserLimit{x.Number, x.Least}.ValueText(), UserLimit{x.Number, x.Most}.ValueText()
		rows = append(rows, []string{fmt.Sprint(x.Number), x.Name, x.Unit, least, most, x.Meaning})
	}
	checkTable(t, adminPage, []string{"Number", "User limit", "Unit", "Minimum", "Maximum", "Meaning"}, rows)
}

func TestUserLimitValues(t *testing.T) {
	for _, x := range []struct {
		limit UserLimit
		text  string
		legal Status
	}{
		{UserLimit{LimitRequests, 1000}, "requests=1000", OK},
		{UserLimit{LimitBytes, 10 << 20}, "bytes=10MB", OK},
		{UserLimit{LimitBytes, 1500}, "bytes=1500", OK},
		{UserLimit{LimitTopics, 0}, "topics=none", OK},
		{UserLimit{LimitBytes, 1023}, "bytes=1023", Invalid},
		{UserLimit{LimitConnections, 100_001}, "connections=100001", Invalid},
		{UserLimit{9, 1}, "limit-9=1", Unsupported},
	} {
		var refused *RequestError
		status := OK
		if errors.As(x.limit.Validate(), &refused) {
			status = refused.Status
		}
		if x.limit.String() != x.text || status != x.legal {
			t.Errorf("%s: %s, want %s: %s", x.limit, status, x.text, x.legal)
		}
	}
	r := PutUserRequest{Name: "shop", Limits: []UserLimit{{LimitTopics, 1}, {LimitRequests, 1}}}
	if err := r.Validate(); err == nil {
		t.Error("limits that are not sorted were taken")
	}
}
