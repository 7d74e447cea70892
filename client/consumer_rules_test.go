package client

import (
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A Python worker states its rules through "leasemq work", which accepts every rule with MayBeStated.
func TestAConsumerCanStateEveryRuleThatPythonCan(t *testing.T) {
	fields := reflect.TypeFor[protocol.GroupRules]()
	for i := range protocol.Rules {
		x, name := &protocol.Rules[i], strings.TrimSuffix(fields.Field(i).Name, "Ms")
		t.Run(name, func(t *testing.T) {
			k := new(Consumer)
			options := reflect.ValueOf(&k.opts.GroupOptions).Elem()
			option := options.FieldByName(name)
			if !option.IsValid() {
				t.Fatalf("GroupOptions has no field for the rule %s", x.Name)
			}
			for j := range protocol.Rules { // a period needs its rate
				if protocol.Rules[j].Period() == x {
					options.FieldByName(fields.Field(j).Name).SetInt(5)
				}
			}
			if period := options.FieldByName(name + "Per"); period.IsValid() { // and a budget its period
				period.SetInt(int64(time.Minute))
			}
			want := uint64(1)
			switch option.Interface().(type) {
			case time.Duration:
				if want = x.Default; want == 0 || want == x.Unlimited {
					want = uint64(time.Hour.Milliseconds())
				}
				option.SetInt(int64(want) * int64(time.Millisecond))
			case int:
				option.SetInt(1)
			case bool:
				option.SetBool(true)
			case Position:
				option.Set(reflect.ValueOf(Latest()))
				want = protocol.FromLatest
			default:
				option.SetUint(1)
			}
			_, err := k.statedRules()
			if !x.MayBeStated() {
				if !errors.Is(err, ErrInvalid) {
					t.Errorf("stating the rule gave %v, want ErrInvalid", err)
				}
				return
			}
			if declared, _ := protocol.RulesOf(k.declaration(0).Rules); err != nil || x.Get(&declared) != want {
				t.Errorf("the consumer declares %d with the error %v, want %d", x.Get(&declared), err, want)
			}
		})
	}
}

func TestAConsumerStatesItsHeartbeatsButNotItsProfile(t *testing.T) {
	k := &Consumer{opts: ConsumerOptions{Profile: "events", Heartbeats: "realtime"}}
	declared, _ := protocol.RulesOf(k.declaration(0).Rules)
	if want := (protocol.GroupRules{HeartbeatMs: 1000, SessionTimeoutMs: 3000}); declared != want {
		t.Errorf("the consumer declares %+v, want %+v", declared, want)
	}
}
