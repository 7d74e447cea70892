package main

import (
	"encoding/base64"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
)

func TestSendAndTheAPICompressSmallBodiesUnlessThatIsTurnedOff(t *testing.T) {
	t.Parallel()
	body := strings.Repeat("0123456789", 100)
	for setting, want := range map[string]any{"auto": "s2", "none": nil} {
		b := startBroker(t, testdir.New(t), "", "--api", "127.0.0.1:0", "--api-compress", setting)
		at(t, b, "", "send", "--topic", "t", "--compress", setting, body)
		url, _ := apiOf(t, b)
		for _, query := range []string{"", "?create=true"} {
			code, text, err := post(http.DefaultClient, url+"/v1/topics/t/messages"+query, body)
			if code != http.StatusCreated {
				t.Fatal(code, text, err)
			}
		}
		dump := leasemq(t, nil, "log", "dump", "--data", b.Dir, "--type", "message", "--body", "-o", "json")
		records := slices.Collect(strings.Lines(dump.stdout))
		if len(records) != 3 {
			t.Fatalf("%s: the dump is %s%s", setting, dump.stdout, dump.stderr)
		}
		for i, line := range records {
			r := object(t, line)
			if r["compression"] != want || r["body"] != base64.StdEncoding.EncodeToString([]byte(body)) {
				t.Errorf("%s: message %d has the compression %v and the body %.40v", setting, i, r["compression"], r["body"])
			}
		}
	}
}
