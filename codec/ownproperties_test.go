package codec

import "testing"

func TestStartWithin(t *testing.T) {
	in := func(value string) Property { return Property{PropertyStartWithin, value} }
	for _, test := range []struct {
		m    Message
		want int64
	}{
		{Message{}, 0},
		{Message{Properties: []Property{in("1500")}}, 1500},
		{Message{Tag: "t", Key: "k", OrderKey: "o", UniqueKey: "u", Delayed: true, DeliverAt: 5, ProducerID: 7, Sequence: 1, Properties: []Property{in("60000"), {"a", "b"}}, Body: []byte("x")}, 60_000},
		{Message{Properties: []Property{{"a", "b"}, in("1500")}}, 0},
		{Message{Properties: []Property{{"leasemq-start-within-mx", "1500"}}}, 0},
		{Message{Properties: []Property{in("soon")}}, 0},
		{Message{Properties: []Property{in("-5")}}, 0},
		{Message{Properties: []Property{in("99999999999999999999")}}, 0},
	} {
		payload, err := test.m.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		if got := StartWithin(payload); got != test.want {
			t.Errorf("%+v: %d, want %d", test.m, got, test.want)
		}
	}
}

func TestInvisible(t *testing.T) {
	start, in := Property{PropertyStartWithin, "5"}, func(value string) Property { return Property{PropertyInvisible, value} }
	for _, test := range []struct {
		m    Message
		want int64
	}{
		{Message{}, 0},
		{Message{Body: []byte("leasemq-invisible-ms")}, 0},
		{Message{Properties: []Property{in("1500")}}, 1500},
		{Message{Properties: []Property{start, in("1500"), {"a", "b"}}}, 1500},
		{Message{Tag: "t", Key: "k", OrderKey: "o", UniqueKey: "u", Delayed: true, DeliverAt: 5, ProducerID: 7, Sequence: 1, Properties: []Property{start, in("60000")}, Body: []byte("x")}, 60_000},
		{Message{Properties: []Property{{"a", "b"}, in("1500")}}, 0},
		{Message{Properties: []Property{start}}, 0},
		{Message{Properties: []Property{in("1500"), start}}, 1500},
		{Message{Properties: []Property{in("10m")}}, 0},
		{Message{Properties: []Property{in("")}}, 0},
		{Message{Properties: []Property{in("-5")}}, 0},
		{Message{Properties: []Property{in("99999999999999999999")}}, 0},
	} {
		payload, err := test.m.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		if got := Invisible(payload); got != test.want {
			t.Errorf("%+v: %d, want %d", test.m, got, test.want)
		}
	}
}
