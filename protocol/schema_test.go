package protocol

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
)

const schemaFile = "schema.json"

// schema is the content of schema.json, from which programs generate clients. It has the numbers from the code, and the
// layouts from the reference, which the vectors verify.
type schema struct {
	Version  uint8              `json:"version"`
	Flags    []named            `json:"flags"`
	Features []named            `json:"features"`
	Statuses []named            `json:"statuses"`
	Reasons  []named            `json:"reasons"`
	Causes   []named            `json:"causes"`
	BackOffs []named            `json:"back-offs"`
	Layouts  map[string][]field `json:"layouts"`
	Opcodes  []opcode           `json:"opcodes"`
}

type named struct {
	Number uint64 `json:"number"`
	Name   string `json:"name"`
	Note   string `json:"note,omitempty"`
}

// opcode has the layouts of its bodies. None at all: it is not defined yet.
type opcode struct {
	Number  uint64   `json:"number"`
	Name    string   `json:"name"`
	Traits  []string `json:"traits,omitempty"`
	Feature string   `json:"feature,omitempty"` // that a push needs
	Request *[]field `json:"request,omitempty"`
	Answer  *[]field `json:"answer,omitempty"`
	Push    *[]field `json:"push,omitempty"`
}

func numbers[T ~uint8 | ~uint16 | ~uint64](list []T, name func(T) string) (all []named) {
	for _, n := range list {
		all = append(all, named{Number: uint64(n), Name: name(n)})
	}
	return all
}

// featureNames are the words of the document for the bits of Features.
var featureNames = map[uint64]string{
	FeatureSessionCredit: "SESSION_CREDIT", FeatureInFlight: "IN_FLIGHT", FeatureCloseGrace: "CLOSE_GRACE", FeatureUnseen: "UNSEEN",
	FeatureRefusal: "REFUSAL", FeatureListPages: "LIST_PAGES", FeatureRuleList: "RULE_LIST", FeatureReject: "REJECT", FeatureCancel: "CANCEL", FeatureFilterDiffers: "FILTER_DIFFERS",
	FeatureLeaseChanged:    "LEASE_CHANGED",
	FeatureProgress:        "PROGRESS",
	FeatureKeyOrder:        "KEY_ORDER",
	FeatureDuplicates:      "DUPLICATES",
	FeatureLogin:           "LOGIN",
	FeaturePriorities:      "PRIORITIES",
	FeatureOwnLengths:      "OWN_LENGTHS",
	FeatureResume:          "RESUME",
	FeatureByKey:           "BY_KEY",
	FeatureAssigned:        "ASSIGNED",
	FeaturePrefetchRevoked: "PREFETCH_REVOKED",
	FeatureLeaseClock:      "LEASE_CLOCK",
	FeatureStalledHandlers: "STALLED_HANDLERS",
	FeatureEndings:         "ENDINGS",
	FeatureHistories:       "HISTORIES",
	FeatureListedTags:      "LISTED_TAGS",
	FeatureResults:         "RESULTS",
	FeatureStoresResults:   "STORES_RESULTS",
	FeatureSteps:           "STEPS",
	FeatureStepRecovery:    "STEP_RECOVERY",
	FeatureWaitDetails:     "WAIT_DETAILS",
	FeatureReplace:         "REPLACE",
	FeatureDelayedKeys:     "DELAYED_KEYS",
	FeatureListIDs:         "LIST_IDS",
	FeatureAnswered:        "ANSWERED",
	FeaturePrograms:        "PROGRAMS",
	FeatureSignalValues:    "SIGNAL_VALUES",
	FeatureAttemptTimes:    "ATTEMPT_TIMES",
	FeatureSuspects:        "SUSPECTS",
	FeatureMemberDetails:   "MEMBER_DETAILS",
	FeatureSupersede:       "SUPERSEDE",
	FeatureMemoryHold:      "MEMORY_HOLD",
	FeatureExpiringTopics:  "EXPIRING_TOPICS",
	FeatureDiskHold:        "DISK_HOLD",
	FeatureHoldupReasons:   "HOLDUP_REASONS",
	FeatureWills:           "WILLS",
	FeatureShard:           "SHARD",
	FeatureShardList:       "SHARD_LIST",
	FeatureLeaving:         "LEAVING",
	FeatureStandbys:        "STANDBYS",
	FeatureSites:           "SITES",
	FeatureDirectWills:     "DIRECT_WILLS",
	FeatureHoldups:         "HOLDUPS",
	FeatureTasks:           "TASKS",
	FeatureFair:            "FAIR",
	FeatureCluster:         "CLUSTER",
	FeatureRelayed:         "RELAYED",
	FeatureStalled:         "STALLED",
	FeatureGroupByKey:      "GROUP_BY_KEY",
	FeatureUnratedKeys:     "UNRATED_KEYS",
	FeatureRuns:            "RUNS",
	FeatureAnswersRevoked:  "ANSWERS_REVOKED",
}

// featureList is every feature.
func featureList() (list []uint64) {
	for rest := uint64(Features | FeatureRuns); rest != 0; rest &= rest - 1 {
		list = append(list, rest&-rest)
	}
	return list
}

// schemaOfDocument is what schema.json is to be.
func schemaOfDocument(t *testing.T) *schema {
	all := layouts(t)
	s := &schema{
		Version: Version,
		Flags: numbers([]Flags{FlagAnswer, FlagPush, FlagCreate, FlagResume}, func(f Flags) string {
			return map[Flags]string{FlagAnswer: "ANSWER", FlagPush: "PUSH", FlagCreate: "CREATE", FlagResume: "RESUME"}[f]
		}),
		Features: numbers(featureList(), func(f uint64) string { return featureNames[f] }),
		Statuses: numbers(Statuses(), Status.String),
		Reasons:  numbers(Reasons(), Reason.String),
		Causes:   numbers([]Cause{CauseRenew, CauseFailed, CausePostponed, CauseUnseen, CauseReject}, Cause.String),
		BackOffs: numbers([]BackOff{BackOffExponential, BackOffNone, BackOffFixed, BackOffLevels}, BackOff.String),
		Layouts:  map[string][]field{},
	}
	for i := range s.Statuses {
		s.Statuses[i].Note = Statuses()[i].Advice()
	}
	for i, r := range s.Reasons {
		row := regexp.MustCompile(fmt.Sprintf(`\n\| %d \| %s \| (.*) \|\n`, r.Number, r.Name)).FindStringSubmatch(document(t))
		if row == nil {
			t.Fatalf("the document has no row of reason %s", r.Name)
		}
		s.Reasons[i].Note = row[1]
	}
	for _, op := range Opcodes() {
		o := opcode{Number: uint64(op), Name: op.String(), Traits: traitNames(op), Feature: featureNames[op.Feature()]}
		for kind, body := range map[string]**[]field{"request": &o.Request, "answer": &o.Answer, "push": &o.Push} {
			name := o.Name + " " + kind
			if fields, ok := all[name]; ok {
				*body = &fields
				delete(all, name)
			}
		}
		if op == OpGoodbye {
			fields := all["error body"]
			o.Push = &fields
		}
		s.Opcodes = append(s.Opcodes, o)
	}
	s.Layouts = all // what belongs to no opcode
	return s
}

// bodies are the layouts of s by the names that the vectors have.
func (s *schema) bodies() map[string][]field {
	all := map[string][]field{}
	for name, fields := range s.Layouts {
		all[name] = fields
	}
	for _, o := range s.Opcodes {
		for kind, body := range map[string]*[]field{"request": o.Request, "answer": o.Answer, "push": o.Push} {
			if body != nil {
				all[o.Name+" "+kind] = *body
			}
		}
	}
	return all
}

// text is s as it stands in the file: a line for each field or number.
func (s *schema) text(t *testing.T) []byte {
	t.Helper()
	whole, err := json.Marshal(s)
	if err != nil {
		t.Fatal(err)
	}
	var indented bytes.Buffer
	if err := json.Indent(&indented, whole, "", " "); err != nil {
		t.Fatal(err)
	}
	// Objects without a list in them go on one line.
	small := regexp.MustCompile(`\{[^{}\[\]]*\}`)
	text := small.ReplaceAllFunc(indented.Bytes(), func(object []byte) []byte {
		var one bytes.Buffer
		if err := json.Compact(&one, object); err != nil {
			return object // braces within a string
		}
		return one.Bytes()
	})
	return append(text, '\n')
}

func readSchema(t *testing.T) *schema {
	t.Helper()
	text, err := os.ReadFile(schemaFile)
	if err != nil {
		t.Fatal(err)
	}
	s := new(schema)
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(s); err != nil {
		t.Fatalf("%s: %v", schemaFile, err)
	}
	return s
}

// TestSchema: schema.json says what the code and the document say.
func TestSchema(t *testing.T) {
	want := schemaOfDocument(t).text(t)
	if *update {
		if err := os.WriteFile(schemaFile, want, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	have, err := os.ReadFile(schemaFile)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(have, want) {
		t.Errorf("%s is not what the document and the code say; go test ./protocol -update writes it", schemaFile)
	}
	for _, o := range readSchema(t).Opcodes {
		if served := o.Request != nil && (o.Answer != nil || Opcode(o.Number) == OpWill) || o.Push != nil; served == Opcode(o.Number).has(reserved) {
			t.Errorf("%s: bodies are missing", o.Name)
		}
	}
}

// TestSchemaIsEnough takes every vector apart by schema.json alone. What comes out must be what went in.
func TestSchemaIsEnough(t *testing.T) {
	all := readSchema(t).bodies()
	frames := readVectors(t)
	used := map[string]bool{"frame header": true}
	for _, v := range vectors() {
		layout, _, _ := strings.Cut(strings.Replace(v.name, "empty ", "", 1), " with ")
		if v.header.Status != OK && v.header.Status != Empty {
			layout = "error body"
		}
		body, ok := all[layout]
		if !ok {
			t.Errorf("%s: no layout", v.name)
			continue
		}
		used[layout] = true
		for _, f := range body {
			used[f.Layout] = true
			for _, f := range f.Entry {
				used[f.Layout] = true
			}
		}
		w := &walker{t, all, v.name, frames[v.name], 0, map[string][]string{}}
		w.walk(all["frame header"], "header ")
		if w.at != HeaderBytes {
			t.Fatalf("the layout of the header has %d bytes", w.at)
		}
		if w.walk(body, ""); w.at != len(w.b) {
			t.Errorf("%s: the layout ends at %d of %d bytes", v.name, w.at, len(w.b))
		}
		compareWithDescription(t, v, w.values)
	}
	for name := range all {
		if !used[name] && name != "property" && name != "record" && name != "GOODBYE push" { // see TestRecordLayout
			t.Errorf("the layout of %s is used by no vector", name)
		}
	}
}

// TestRecordLayout: the layout of records fits the record in the POP vector.
func TestRecordLayout(t *testing.T) {
	var answer PopAnswer
	if err := answer.Decode(readVectors(t)["POP answer"][HeaderBytes:]); err != nil {
		t.Fatal(err)
	}
	record := answer.Record(0)
	all := readSchema(t).bodies()
	w := &walker{t, all, "record", record, 0, map[string][]string{}}
	if w.walk(all["record"], ""); w.at != len(record) {
		t.Errorf("the layout ends at %d of %d bytes", w.at, len(record))
	}
	for name, want := range map[string]any{
		"length": len(record), "type": 16, "epoch": vectorEpoch, "position": vectorPosition, "wall ms": 1_700_000_000_000,
		"topic": 3, "queue": 5, "offset": 41, "tag hash": uint64(vectorTagHash),
		"message body length": 5, "message properties count": 1,
	} {
		if got := w.values[name]; len(got) == 0 || got[0] != fmt.Sprint(want) {
			t.Errorf("%s is %q, want %v", name, got, want)
		}
	}
	if got := w.values["message properties[0] value"]; len(got) != 2 || got[1] != `"abc"` {
		t.Errorf("the property is %q", got)
	}
}
