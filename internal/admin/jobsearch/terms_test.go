package jobsearch

import (
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
)

func TestTermsMatchTasksKeysFieldsAndWholeWords(t *testing.T) {
	d := clienttest.NewDelivery(t, &client.Message{
		Topic: "tasks", Tag: "shop.charge", Key: "user7", UniqueKey: "shop.charge:order-17",
		Body: []byte(`{"order_id": 17, "note": "Hi\nAda Lovelace", "items": [{"sku": "a\u0026b"}], "ids": [9007199254740993], ` +
			`"paid": true, "url": "https://example.com/x", "city": "Zürich 東京都"}`),
	})
	for text, want := range map[string]bool{
		"task:shop.charge": true, "task:charge": true, "task:arge": false, "charge": true,
		"order-17": true, "key:order-17": true, "key:17": false, "user7": true, "user": false,
		"order_id:17": true, "order_id=17": true, "order_id:1": false, "id:17": false, "note:17": false,
		"sku:a&b": true, "ids:9007199254740993": true, "ids:9007199254740992": false, "paid:true": true,
		"items.sku:a&b": true, "tems.sku:a&b": false, "ds:9007199254740993": false,
		"17": true, "7": false, "ada": true, `"ada lovelace"`: true, `"lovelace ada"`: false, "love": false,
		"https://example.com/x": true, "ZÜRICH": true, "東京": true,
		"task:charge order_id:17": true, "task:charge order_id:18": false, `""`: false,
	} {
		if s := (&search{terms: parseTerms(text)}); s.matches(&d.StoredMessage) != want {
			t.Errorf("%s: want %t", text, want)
		}
	}
}

func TestTermsMatchHoweverTheSenderHasEncodedTheBody(t *testing.T) {
	d := clienttest.NewDelivery(t, &client.Message{
		Topic: "tasks", Tag: "email:deliver", Key: "user:7",
		Body: []byte(`{"name": "M\u00dcller \u0026 \u6771\u4eac \ud83d\ude00", "url": "https:\/\/example.com\/x", "note": "Hi\nice", ` +
			`"file": "C:\\temp\\new", "total": 10.0, "price": 3.5, "customer": {"id": 42}, "log": "error: no route"}`),
	})
	for _, x := range []struct {
		want bool
		args []string
	}{
		{true, []string{"müller", "東京", "😀", "Müller & 東京", `M\u00dcller`, "https://example.com/x", "ice", `C:\temp\new`, `C:\\temp\\new`}},
		{true, []string{"email:deliver", "user:7", "total:10", "price:3.50", "customer.id:42", "id: 42", "error: no route"}},
		{false, []string{"nice", "u00dcller", "total:100", "total:1", "price:3.05", "order.id:42", "mer.id:42", "user:70", `x\`, `\u12`, `\ud83d`, "id: 4"}},
	} {
		for _, arg := range x.args {
			if s := (&search{terms: parseTerms(JoinTerms([]string{arg}))}); s.matches(&d.StoredMessage) != x.want {
				t.Errorf("%s: want %t", arg, x.want)
			}
		}
	}
}

func TestArgumentsKeepTheirSpaces(t *testing.T) {
	got := JoinTerms([]string{"Ada Lovelace", "name:Ada Lovelace", "task:charge", `note:"a b"`})
	if want := `"Ada Lovelace" name:"Ada Lovelace" task:charge note:"a b"`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
