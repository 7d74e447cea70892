package client

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client/internal/scramclient"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// FuzzPopAnswer: whatever comes as a POP answer, it is refused or gives deliveries of which every part can be
// asked for.
func FuzzPopAnswer(f *testing.F) {
	packed := codec.Message{Body: body(5000), Properties: []codec.Property{{Name: "a", Value: "b"}}}
	if err := packed.Compress(codec.Zstd); err != nil {
		f.Fatal(err)
	}
	f.Add(popAnswer(messageRecord(f, 0, codec.Message{Key: "k", Body: []byte("body")}), messageRecord(f, 1, packed)).Append(nil), true)
	f.Add(popAnswer([]byte("no record")).Append(nil), true)
	f.Add(popAnswer().Append(nil), false)
	f.Add(runAnswer(messageRecord(f, 0, packed)).Append(nil), false)
	s := &Session{}
	f.Fuzz(func(t *testing.T, b []byte, fix bool) {
		if fix {
			repairSums(b)
		}
		batch, err := newBatch(s, "t", b, popTimes{grantedAfter: time.Now(), arrivedAt: time.Now(), waited: true})
		if err != nil {
			return
		}
		for _, d := range batch.Deliveries {
			got, err := d.Body()
			if d.Err() != nil && err == nil || len(got) > codec.MaxDecompressed {
				t.Errorf("%d bytes, %v, %v", len(got), err, d.Err())
			}
			_, _, _, _, _ = d.Tag(), d.Key(), d.OrderKey(), d.UniqueKey(), d.Properties()
			_, _, _, _ = d.Deadline(), d.RenewalsLeft(), d.Budget(), d.ID.String()
		}
		batch.Release()
	})
}

// repairSums makes the checksums of the records in a POP answer right, so that what lies behind them is
// reached.
func repairSums(b []byte) {
	var probe protocol.PopAnswer
	if probe.Decode(b) != nil {
		return
	}
	for i := range probe.Rows {
		record := probe.Record(i)
		if len(record) < codec.HeaderBytes+codec.MessageAssignedBytes {
			continue
		}
		h := codec.ParseHeader(record)
		codec.Seal(record, &h, codec.MessageAssignedBytes, codec.Checksum(0, record[codec.HeaderBytes+codec.MessageAssignedBytes:]))
	}
}

// FuzzLogin checks that no made-up answer to a login proves that the broker knows the password, or makes the client
// compute for long.
func FuzzLogin(f *testing.F) {
	f.Add("r=abcdef,s=c2FsdHNhbHQ=,i=4096", "v=AAAA", false, true)
	f.Add("r=abcdef,s=c2FsdHNhbHQ=,i=99999999999999999999", "", false, false)
	f.Add("r=abcdef,s=c2FsdHNhbHQ=,i=1000001,x", "e=other-error", false, true)
	f.Add("", "", true, true)
	f.Fuzz(func(t *testing.T, first, last string, early, done bool) {
		keys, err := scramclient.New("ada", "s3cret")
		if err != nil {
			t.Fatal(err)
		}
		a := authenticator{login: LoginAs("ada", "s3cret"), user: "ada", password: "s3cret", scram: keys.WithNonceGenerator(func() string { return "abc" })}
		steps := 0
		err = a.run(t.Context(), func(context.Context, *protocol.LoginRequest) (string, bool, error) {
			if steps++; steps == 1 {
				return first, early, nil
			}
			return last, done, nil
		})
		if noUsers := early && first == ""; (err == nil) != noUsers || steps > 2 {
			t.Errorf("%d steps, %v", steps, err)
		}
		if err != nil && strings.Contains(err.Error(), "s3cret") && !strings.Contains(first+last, "s3cret") {
			t.Errorf("the password is in %v", err)
		}
	})
}
