package inspect_test

import (
	"encoding/json"
	"testing"

	"github.com/leasemq/leasemq/internal/admin/inspect"
)

func TestKeysThatAreNoTextAsJSON(t *testing.T) {
	got, err := json.Marshal(&inspect.Line{Type: "MESSAGE", Key: "\xff\xfe", Tag: "größe", OrderKey: "\xfe", UniqueKey: "\xfe\xff"})
	if err != nil {
		t.Fatal(err)
	}
	var m map[string]any
	if err := json.Unmarshal(got, &m); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]any{
		"type": "MESSAGE", "key": nil, "key_base64": "//4=", "tag": "größe", "tag_base64": nil, "order_key_base64": "/g==", "unique_key_base64": "/v8=",
	} {
		if m[name] != want {
			t.Errorf("%s is %v, not %v", name, m[name], want)
		}
	}
}
