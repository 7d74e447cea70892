package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/pflag"
)

// maxSweptValues bounds the list of one flag, because the lengths of the lists multiply.
const maxSweptValues = 100

// sweptFlag lets a flag for one number take a list. It prints as the value of the current run.
type sweptFlag struct {
	pflag.Value      // parses one number into current
	current     *int // the variable that the workload reads
	values      []int
}

func (f *sweptFlag) Set(list string) error {
	if strings.Count(list, ",") >= maxSweptValues {
		return fmt.Errorf("a list can have at most %d values", maxSweptValues)
	}
	f.values = nil
	for text := range strings.SplitSeq(list, ",") {
		text = strings.TrimSpace(text)
		if len(f.values) > 0 && len(text) > 1 && text[0] == '0' && strings.Trim(text, "0123456789") == "" {
			return errors.New("commas separate values, so write a number such as 1,024 without one")
		}
		if err := f.Value.Set(text); err != nil {
			return err
		}
		if slices.Contains(f.values, *f.current) {
			return fmt.Errorf("%d is listed twice", *f.current)
		}
		f.values = append(f.values, *f.current)
	}
	return nil
}

// allowList makes an existing flag, whose variable is p, take a list.
func (f benchFlags) allowList(name string, p *int) {
	flag := f.Lookup(name)
	flag.Value = &sweptFlag{Value: flag.Value, current: p, values: []int{*p}}
	flag.Usage += "; separate several with commas"
}

// combinations returns one function for each combination of --size, --batch and --rate, which selects its values.
func (f benchFlags) combinations() (all []func()) {
	sizes, batches, rates := f.swept("size"), f.swept("batch"), f.swept("rate")
	for _, size := range sizes.values {
		for _, batch := range batches.values {
			for _, rate := range rates.values {
				all = append(all, func() { *sizes.current, *batches.current, *rates.current = size, batch, rate })
			}
		}
	}
	return all
}

// swept returns a flag that takes a list, or a stand-in with one value if the workload lacks the flag.
func (f benchFlags) swept(name string) *sweptFlag {
	if flag := f.Lookup(name); flag != nil {
		return flag.Value.(*sweptFlag)
	}
	return &sweptFlag{current: new(int), values: []int{0}}
}
