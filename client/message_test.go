package client

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

const (
	idText      = "6553f100-0000000000000f80"
	delayedText = "195498030000002a-" + idText
)

var (
	someID      = codec.NewMessageID(0x6553f100, 0xf80)
	someDelayed = DelayedID{0x195498030000002a, MessageID(someID)}
)

// keptSend is what a program may keep of its sends.
type keptSend struct {
	ID      MessageID
	Delayed DelayedID
	ByID    map[MessageID]int
	ByName  map[DelayedID]int
	None    *MessageID
}

func TestIDsInJSON(t *testing.T) {
	want := keptSend{MessageID(someID), someDelayed, map[MessageID]int{MessageID(someID): 1}, map[DelayedID]int{someDelayed: 2}, nil}
	b, err := json.Marshal(want)
	text := fmt.Sprintf(`{"ID":%q,"Delayed":%q,"ByID":{%q:1},"ByName":{%q:2},"None":null}`, idText, delayedText, idText, delayedText)
	if err != nil || string(b) != text {
		t.Errorf("%s, %v\nwant %s", b, err, text)
	}
	var got keptSend
	if err := json.Unmarshal(b, &got); err != nil || fmt.Sprint(got) != fmt.Sprint(want) || codec.MessageID(got.ID) != someID || got.Delayed != someDelayed {
		t.Errorf("%+v, %v", got, err)
	}
}

// Programs have stored ids as arrays and objects.
func TestIDsOfOlderJSONAreRead(t *testing.T) {
	old := `{"ID":[0,241,83,101,0,0,0,0,128,15,0,0,0,0,0,0],"Delayed":{"Handle":1825250887644217386,"ID":[0,241,83,101,0,0,0,0,128,15,0,0,0,0,0,0]}}`
	var got keptSend
	if err := json.Unmarshal([]byte(old), &got); err != nil || codec.MessageID(got.ID) != someID || got.Delayed != someDelayed {
		t.Errorf("%+v, %v", got, err)
	}
}

// Whatever 16 bytes there are come back, the zero value and those that no broker made an id of included.
func TestTextOfIDsComesBack(t *testing.T) {
	odd := MessageID{1, 2, 3, 4, 5, 6, 7, 8}
	for _, id := range []MessageID{{}, MessageID(someID), odd, MessageID(codec.NewMessageID(1<<32-1, 1<<64-1))} {
		if got, err := ParseMessageID(id.String()); err != nil || got != id {
			t.Errorf("%s: %v, %v", id, got, err)
		}
		for _, d := range []DelayedID{{0, id}, {1, id}, {1<<64 - 1, id}} {
			var got DelayedID
			if b, err := d.MarshalText(); err != nil || got.UnmarshalText(b) != nil || got != d {
				t.Errorf("%s: %v, %v", d, got, err)
			}
		}
	}
}

func TestTextThatIsNoID(t *testing.T) {
	for _, s := range []string{"", "6553f100", "6553f100-", "6553f1000000000000000f80", "6553f100 0000000000000f80", "6553f100-0000000000000f8", "6553f100-0000000000000f800",
		"6553f100-0000000000000fg0", delayedText, "6553f100-0000-0000-0000-00000f800000"} {
		if id, err := ParseMessageID(s); !errors.Is(err, ErrInvalid) || id != (MessageID{}) || !strings.Contains(err.Error(), idText) {
			t.Errorf("%q: %v, %v", s, id, err)
		}
		id := someID
		if err := json.Unmarshal(fmt.Appendf(nil, "%q", s), &id); err == nil || id != someID {
			t.Errorf("%q: %v, %v", s, id, err)
		}
	}
	for _, s := range []string{`[1,2,"3"]`, `7`, `{"a":1}`, `true`} {
		if err := json.Unmarshal([]byte(s), new(MessageID)); err == nil {
			t.Errorf("%s is read as an id", s)
		}
	}
}

func TestIDsAsFlags(t *testing.T) {
	var id MessageID
	var delayed DelayedID
	flags := flag.NewFlagSet("", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	flags.TextVar(&id, "id", MessageID{}, "")
	flags.TextVar(&delayed, "delayed", DelayedID{}, "")
	if err := flags.Parse([]string{"--id", idText, "--delayed", delayedText}); err != nil || codec.MessageID(id) != someID || delayed != someDelayed {
		t.Errorf("%v, %v, %v", id, delayed, err)
	}
	if err := flags.Parse([]string{"--id", "7"}); err == nil {
		t.Error("7 is taken for an id")
	}
}

// What is logged can be read by people, in either form of log, and shows no bodies.
func TestWhatIsLoggedCanBeRead(t *testing.T) {
	queue := 3
	delivery := &Delivery{StoredMessage: StoredMessage{ID: MessageID(someID), Topic: "orders", Queue: 3, Offset: 41}, Attempt: 2, Token: 77}
	for _, x := range []struct {
		value any
		want  string
	}{
		{delivery.ID, idText}, {&delivery.ID, idText}, {someDelayed, delayedText},
		{StatusStale, "STALE"}, {ReasonRegranted, "REGRANTED"}, {Op(protocol.OpAck), "ACK"}, {CauseFailed, "FAILED"}, {BackOffFixed, "FIXED"},
		{someID, idText}, {protocol.Stale, "STALE"}, {protocol.ReasonRegranted, "REGRANTED"}, {protocol.OpAck, "ACK"},
		{protocol.CauseFailed, "FAILED"}, {protocol.BackOffFixed, "FIXED"},
	} {
		var text, js bytes.Buffer
		slog.New(slog.NewTextHandler(&text, nil)).Info("m", "x", x.value)
		slog.New(slog.NewJSONHandler(&js, nil)).Info("m", "x", x.value)
		if !strings.Contains(text.String(), " x="+x.want) || !strings.Contains(js.String(), `"x":"`+x.want+`"`) || fmt.Sprint(x.value) != x.want {
			t.Errorf("%s%s%v\nwant %s", &text, &js, x.value, x.want)
		}
	}
	for _, x := range []struct {
		value any
		want  string
	}{
		{Message{Topic: "orders", Key: "4711", Queue: &queue, Body: []byte("secret")}, `message for orders, key "4711", queue 3, 6 bytes`},
		{delivery, "message " + idText + " of orders, queue 3, offset 41, attempt 2, token 77"},
		{&delivery.StoredMessage, "message " + idText + " of orders, queue 3, offset 41"},
	} {
		if got := fmt.Sprint(x.value); got != x.want {
			t.Errorf("%s\nwant %s", got, x.want)
		}
	}
}

// Code that was written when a MessageID was nothing but an array goes on compiling.
func TestMessageIDIsStillAnArray(t *testing.T) {
	var id MessageID
	var raw [16]byte = someID
	id = raw
	id[0]++
	id[0]--
	if codec.MessageID(id) != someID || MessageID(raw[:]) != id || len(id) != 16 || id != [16]byte(someID) || (protocol.SendResult{MessageID: id}).MessageID != raw {
		t.Error("it is another one")
	}
}

// A program may have results as a part of a struct of its own: they must not write that as JSON in its place.
func TestResultsCanBeEmbedded(t *testing.T) {
	type row struct {
		SendResult
		Order string
	}
	b, err := json.Marshal(row{SendResult{ID: MessageID(someID), Queue: 3, Offset: 41}, "4711"})
	if want := `{"ID":"` + idText + `","Queue":3,"Offset":41,"Handle":0,"Err":null,"Order":"4711"}`; err != nil || string(b) != want {
		t.Errorf("%s, %v\nwant %s", b, err, want)
	}
}

// HasRoomFor says what the encoder would: it may neither let pass what is refused, nor keep out what is taken.
func TestMessageHasRoomFor(t *testing.T) {
	many := make([]Property, codec.MaxProperties-1)
	for i := range many {
		many[i].Name = "n"
	}
	one := []Property{{Name: "name", Value: "value"}}
	fits := codec.MaxPropertyBytes - 12 - 4 // beside one, for a property with a name of one byte
	for name, x := range map[string]struct {
		m    Message
		want bool
	}{
		"nothing":             {Message{}, true},
		"63 properties":       {Message{Properties: many}, true},
		"64 properties":       {Message{Properties: append(slices.Clone(many), many[0])}, false},
		"63 and start within": {Message{Properties: many, StartWithin: time.Second}, false},
		"63 and invisible":    {Message{Properties: many, Invisible: time.Second}, false},
		"just small enough":   {Message{Properties: []Property{{Name: "n", Value: strings.Repeat("v", fits)}}}, true},
		"too long by one":     {Message{Properties: []Property{{Name: "n", Value: strings.Repeat("v", fits+1)}}}, false},
		"and start within":    {Message{Properties: []Property{{Name: "n", Value: strings.Repeat("v", fits)}}, StartWithin: time.Second}, false},
	} {
		if got := x.m.hasRoomFor(one...); got != x.want {
			t.Errorf("%s: %v", name, got)
		}
		stored := codec.Message{Properties: wireProperties(append(slices.Clone(x.m.Properties), one...))}
		stored.Properties = append(stored.Properties, wireProperties(x.m.ownProperties())...)
		if _, err := stored.Append(nil); (err == nil) != x.want {
			t.Errorf("%s: the encoder says %v", name, err)
		}
	}
}
