package protocol

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// traitNames returns the traits of op that matter to the authors of clients, as the document and the schema name them.
func traitNames(op Opcode) (names []string) {
	for _, trait := range []struct {
		name string
		has  bool
	}{
		{"writes", op.Writes()}, {"repeatable", op.Repeatable()}, {"session", op.OfSession()}, {"waits", op.Waits()},
		{"unthrottled", op.Unthrottled()}, {"lookup", op.IsLookup()},
	} {
		if trait.has {
			names = append(names, trait.name)
		}
	}
	return names
}

func TestEveryOpcodeHasARow(t *testing.T) {
	source, err := os.ReadFile("opcode.go")
	if err != nil {
		t.Fatal(err)
	}
	constants := regexp.MustCompile(`(?m)^\tOp(\w+) +Opcode = `).FindAllStringSubmatch(string(source), -1)
	if len(constants) != len(Opcodes()) {
		t.Errorf("opcode.go has %d constants, and the table has %d rows", len(constants), len(Opcodes()))
	}
	for _, constant := range constants {
		named := func(op Opcode) bool { return strings.EqualFold(strings.ReplaceAll(op.String(), "_", ""), constant[1]) }
		if !slices.ContainsFunc(Opcodes(), named) {
			t.Errorf("no row has the name of Op%s", constant[1])
		}
	}
}

func TestRowsOfOpcodesAreConsistent(t *testing.T) {
	// The broker recognizes a repetition of these writes. Any other write would be done twice.
	idempotent := []Opcode{
		OpRegister, OpUnregister, OpPop, OpAck, OpChangeInvisible, OpCheckpoint, OpJoinTopic, OpGiveUpQueues,
		OpCommitOffset, OpFail, OpFinish, OpRetryDead, OpDropDead, OpChangeOpen, OpBeginBackup, OpStep, OpSignal,
		OpStateRules, OpDeclare, OpHandBack, OpKeepFilter,
		OpPutUniqueRules, OpHoldKey, OpBook,
		OpSetShards,
	}
	all := layouts(t)
	for n := range 256 {
		op := Opcode(n)
		check := func(holds bool, rule string) {
			if !holds {
				t.Errorf("%s breaks the rule that %s", op, rule)
			}
		}
		check(op.IsPush() || op.Feature() == 0, "only a push needs a feature")
		check(op.Feature()&^Features == 0, "the feature of a push is one of Features")
		if !op.IsRequest() {
			check(!op.has(^reserved) && op.Action() == "", "only a request has traits or an action")
			continue
		}
		changes := op.Writes() || op.Action() != ""
		check(!changes || op.Repeatable() == slices.Contains(idempotent, op), "only idempotent writes are repeated")
		check(changes || op.Repeatable() || op == OpHello || op == OpLogin || op == OpProgress || op == OpEndWait ||
			op == OpOpenWill || op == OpWill, "a read is repeated")
		check(!op.Writes() || op.Action() != "" || op.OfSession() || op == OpSend || op == OpRegister ||
			op == OpCorrectBooking,
			"a write that affects other clients has a name in the action log")
		check(!op.OfSession() || op.Unthrottled() != op.AsksForWork(), "a session can always finish its work")
		check(!op.Urgent() || op.Unthrottled() && !op.IsLookup(), "an urgent request is never held back")
		if op.OfSession() {
			first := all[op.String()+" request"][0]
			check(first.Name == "session" && first.Type == "u64", "the session is the first field of the body")
		}
	}
}

// A client reuses the memory of a frame unless its opcode says that the answer points into it.
func TestOnlyMarkedAnswersPointIntoTheirFrames(t *testing.T) {
	rng := newSeed(t)
	for _, empty := range bodies() {
		name := reflect.TypeOf(empty).Elem().Name()
		if strings.HasSuffix(name, "Request") || name == "Schedule" { // only the broker decodes these on their own
			continue
		}
		marked := slices.ContainsFunc(Opcodes(), func(op Opcode) bool {
			return op.AnswerAliasesFrame() && strings.EqualFold(strings.ReplaceAll(op.String(), "_", "")+"Answer", name)
		})
		aliases := false
		for range 50 {
			sent, decoded := newBody(empty), newBody(empty)
			randomise(rng, reflect.ValueOf(sent).Elem(), "")
			frame := sent.Append(nil)
			if err := decoded.Decode(frame); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			before := decoded.Append(nil)
			clear(frame)
			aliases = aliases || !bytes.Equal(decoded.Append(nil), before)
		}
		if aliases && !marked {
			t.Errorf("a decoded %s points into its frame, but its opcode lacks the trait aliasesFrame", name)
		}
	}
}

// The table of opcodes in the document is generated from the rows and the layouts.
func TestDocumentHasTheOpcodes(t *testing.T) {
	all := layouts(t)
	body := func(op Opcode, kind string) string {
		if fields, ok := all[op.String()+" "+kind]; ok && len(fields) == 0 {
			return "empty"
		}
		return "yes"
	}
	links := sectionLinks(t)
	var rows [][]string
	for _, op := range Opcodes() {
		name, documented := links[op.String()]
		request, answer, traits := body(op, "request"), body(op, "answer"), strings.Join(traitNames(op), ", ")
		switch {
		case op.IsPush():
			if request, answer = "push", ""; body(op, "push") == "empty" {
				request = "push, empty"
			}
			if op.Feature() != 0 {
				traits = "needs the feature " + featureNames[op.Feature()]
			}
		case op == OpWill:
			answer = "none"
		case !op.IsRequest():
			name, documented, request, answer = op.String(), true, "reserved", ""
		}
		if !documented {
			t.Errorf("the reference has no heading for %s", op)
		}
		rows = append(rows, []string{fmt.Sprintf("0x%02x", uint8(op)), name, request, answer, traits})
	}
	checkTable(t, overviewPage, []string{"Number", "Opcode", "Request body", "Answer body", "Traits"}, rows)
}

// sectionLinks returns a Markdown link for each opcode that a heading of the reference names.
func sectionLinks(t *testing.T) map[string]string {
	links := map[string]string{}
	headings := regexp.MustCompile(`(?m)^### ([A-Z_, ]+)$`)
	for _, page := range []string{messagingPage, adminPage} {
		for _, heading := range headings.FindAllStringSubmatch(readPage(t, page), -1) {
			anchor := strings.ToLower(strings.ReplaceAll(heading[1], ", ", "-"))
			for name := range strings.SplitSeq(heading[1], ", ") {
				links[name] = fmt.Sprintf("[%s](%s#%s)", name, filepath.Base(page), anchor)
			}
		}
	}
	return links
}
