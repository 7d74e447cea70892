package client

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// "go doc" does not show the fields of an alias, so its comment does: all of them, by their names and types.
func TestCommentsOfAliasesTellTheirFields(t *testing.T) {
	types := map[string]reflect.Type{
		"TopicInfo": reflect.TypeFor[TopicInfo](), "GroupSummary": reflect.TypeFor[GroupSummary](), "GroupRules": reflect.TypeFor[GroupRules](),
		"GroupInfo": reflect.TypeFor[GroupInfo](), "SessionInfo": reflect.TypeFor[SessionInfo](), "CursorInfo": reflect.TypeFor[CursorInfo](),
		"Stat": reflect.TypeFor[Stat](), "AckEntry": reflect.TypeFor[AckEntry](),
	}
	others := []string{"BackOff", "OnDead", "OnStalled", "Cause", "MessageID", "Priority", "Property"} // without fields, or told in a sentence
	for name, comment := range aliases(t) {
		x, known := types[name]
		if !known {
			if !slices.Contains(others, name) {
				t.Errorf("%s: is it a struct?", name)
			}
			continue
		}
		delete(types, name)
		var got, want []string
		for line := range strings.Lines(comment) {
			if words := strings.Fields(line); strings.HasPrefix(line, "\t") && len(words) > 1 {
				got = append(got, words[0]+" "+words[1])
			}
		}
		for i := range x.NumField() {
			f := x.Field(i)
			_, short, _ := strings.Cut(f.Type.String(), ".")
			if short == "" {
				short = f.Type.String()
			} else if f.Type.Kind() == reflect.Slice {
				short = "[]" + short
			}
			want = append(want, f.Name+" "+strings.Replace(short, "[]uint8", "[]byte", 1))
		}
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) {
			t.Errorf("%s: the comment has %q\nthe type %q", name, got, want)
		}
	}
	if len(types) > 0 {
		t.Errorf("no aliases: %v", slices.Collect(maps.Keys(types)))
	}
}

// The comment of GroupRules has the defaults of the rules.
func TestCommentOfGroupRulesTellsTheDefaults(t *testing.T) {
	comment := aliases(t)["GroupRules"]
	fields := reflect.TypeFor[GroupRules]()
	for i := range protocol.Rules {
		x := &protocol.Rules[i]
		want := x.Text(x.Default)
		switch {
		case x.Refused:
			want = "refused"
		case x.Unit == protocol.Word:
			want = fields.Field(i).Type.Name() + strings.ToUpper(want[:1]) + want[1:]
		case x.Default != 0 && x.Default != x.Unlimited: // 10,000
			want = fmt.Sprint(x.Default)
			for at := len(want) - 3; at > 0; at -= 3 {
				want = want[:at] + "," + want[at:]
			}
		}
		name := fields.Field(i).Name
		at := strings.Index(comment, "\t"+name+" ")
		line, _, _ := strings.Cut(comment[max(at, 0):], "\n")
		if at < 0 || !strings.Contains(line, want) {
			t.Errorf("%s: %q does not say %q", name, line, want)
		}
	}
}

// aliases are the exported aliases of this package and their comments.
func aliases(t *testing.T) map[string]string {
	t.Helper()
	found := map[string]string{}
	for _, file := range []string{"admin.go", "admin_group_info.go", "admin_topic.go", "session_ack.go", "message.go", "session_change.go"} {
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range parsed.Decls {
			if group, ok := d.(*ast.GenDecl); ok && group.Tok == token.TYPE {
				for _, s := range group.Specs {
					if x := s.(*ast.TypeSpec); x.Assign.IsValid() && x.Name.IsExported() {
						found[x.Name.Name] = group.Doc.Text()
					}
				}
			}
		}
	}
	return found
}
