package protocol

import "strings"

// Flags formats the rules that are set in r as flags of "leasemq group".
func (r GroupRules) Flags() string {
	var list []string
	for i := range Rules {
		x := &Rules[i]
		switch gone, takesAway := strings.CutPrefix(x.Name, "un"); {
		case x.Get(&r) == 0:
		case x.Unit == Switch && x.Flag != "":
			list = append(list, "--"+x.Flag)
		case x.Unit == Switch && takesAway:
			list = append(list, "--"+gone+"=false")
		case x.Flag != "":
			list = append(list, "--"+x.Flag+" "+x.flagValue(x.Get(&r)))
		}
	}
	return strings.Join(list, " ")
}

func (x *Rule) flagValue(value uint64) string {
	switch {
	case x.Unit == Moment:
		return x.Text(value)
	case value == x.Zero && x.Unit == Word:
		return x.Words[0]
	case value == x.Zero && value != x.Unlimited:
		return "0"
	case value == x.Unlimited && x.Unit == Milliseconds:
		return "forever"
	case value == x.Unlimited && x.Unit == Count:
		return "-1"
	}
	return x.Text(value)
}
