package protocol

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

const groupRulesPage = "../docs/reference/group-rules.md"

// The tables of the page match Rules and Profiles, and the page says what each profile is for.
func TestGroupRulesPage(t *testing.T) {
	b, err := os.ReadFile(groupRulesPage)
	if err != nil {
		t.Fatal(err)
	}
	want := string(b)
	for title, table := range map[string]string{"Rules": flagTable(), "Profiles": presetTable(Profiles)} {
		heading := "\n## " + title + "\n"
		before, section, _ := strings.Cut(want, heading)
		intro, old, _ := strings.Cut(section, "\n| flag |")
		_, after, found := strings.Cut(old, "\n\n")
		if !found {
			t.Fatalf("%s has no table under %q", groupRulesPage, title)
		}
		want = before + heading + intro + "\n" + table + "\n" + after
	}
	if *update {
		if err := os.WriteFile(groupRulesPage, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if string(b) != want {
		t.Errorf("%s is out of date; run this test with -update", groupRulesPage)
	}
	for _, p := range Profiles {
		if purpose := "**`" + p.Name + "`** is for " + p.Meaning; !strings.Contains(want, purpose) {
			t.Errorf("%s does not say %q", groupRulesPage, purpose)
		}
	}
}

func TestHandOverPageListsTheHeartbeatPresets(t *testing.T) {
	page, err := os.ReadFile("../docs/hand-over.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range Heartbeats {
		row := fmt.Sprintf("\n| `%s` | %d s | %d s |", p.Name, p.Rules.HeartbeatMs/1000, p.Rules.SessionTimeoutMs/1000)
		if !strings.Contains(string(page), row) {
			t.Errorf("docs/hand-over.md has no row that begins with %q", row)
		}
	}
}

func flagTable() string {
	table := "| flag | default | values | meaning |\n|---|---|---|---|\n"
	for i := range Rules {
		x := &Rules[i]
		if x.Flag == "" {
			continue
		}
		byDefault := x.Default
		if x.Named { // the limit applies only if a request sets it
			byDefault = x.Unlimited
		}
		table += fmt.Sprintf("| `--%s` | %s | %s | %s |\n", x.Flag, x.Text(byDefault), flagValues(x), x.Meaning)
	}
	return table
}

// flagValues describes the values that the rule's flag accepts.
func flagValues(x *Rule) string {
	switch {
	case x.Unit == Switch:
		return "`true`, `false`"
	case x.Unit == Word:
		return "`" + strings.Join(x.Words, "`, `") + "`"
	case x.Unit == Moment:
		return "`earliest`, `latest`, or a time"
	case x.Unit == Count && x.Unlimited != 0:
		return fmt.Sprintf("%d to %d, or -1 for no limit", x.Least, x.Unlimited-1)
	case x.Unlimited != 0 && x.Least == 0:
		return "a duration, or `forever`"
	case x.Unlimited != 0:
		return x.Text(x.Least) + " or more, or `forever`"
	case x.Most == x.Zero:
		return x.Text(x.Least) + " or more, or 0 for no limit"
	}
	return x.Text(x.Least) + " to " + x.Text(x.Most)
}

// presetTable has a column for each preset, and a row for each rule that one of them sets.
func presetTable(presets []Profile) string {
	table := "| flag | `" + strings.Join(NamesOfProfiles(presets), "` | `") + "` |\n"
	table += strings.Repeat("|---", len(presets)+1) + "|\n"
	for i := range Rules {
		x := &Rules[i]
		cells := make([]string, len(presets))
		for j, p := range presets {
			if rules := p.Rules.WithDefaults(); x.Get(&p.Rules) != 0 {
				cells[j] = x.Text(x.Get(&rules))
			}
		}
		if strings.Join(cells, "") != "" {
			table += fmt.Sprintf("| `--%s` | %s |\n", x.Flag, strings.Join(cells, " | "))
		}
	}
	return table
}
