package main

import (
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/spf13/pflag"
)

const (
	defaultHost = "127.0.0.1"
	defaultPort = "7650"
	defaultAddr = defaultHost + ":" + defaultPort

	// addrEnv is the environment variable that is used when --addr is not given.
	addrEnv = "LEASEMQ_ADDR"
)

// hostPort is a flag that takes the address of a broker. A missing host or port gets its default.
type hostPort string

func (h *hostPort) Type() string   { return "HOST:PORT" }
func (h *hostPort) String() string { return string(*h) }

func (h *hostPort) Set(s string) error {
	addr, err := parseAddr(s)
	if err != nil {
		return err
	}
	*h = hostPort(addr)
	return nil
}

// addrList is a flag that takes the addresses of a broker or of a cluster's nodes, separated by commas.
type addrList string

func (l *addrList) Type() string   { return "HOST:PORT" }
func (l *addrList) String() string { return string(*l) }

func (l *addrList) Set(s string) error {
	addrs := strings.Split(s, ",")
	for i := range addrs {
		var err error
		if addrs[i], err = parseAddr(addrs[i]); err != nil {
			return err
		}
	}
	*l = addrList(strings.Join(addrs, ","))
	return nil
}

var errAddr = errors.New("an address like 127.0.0.1:7650, localhost, :7650 or [::1]:7650 is needed")

// parseAddr reads HOST:PORT, HOST, :PORT or PORT. An IPv6 address that stands alone needs no brackets.
func parseAddr(s string) (string, error) { return parseAddrOr(s, defaultPort) }

// parseAddrOr is parseAddr with another default port.
func parseAddrOr(s, defaultPort string) (string, error) {
	s = strings.TrimSpace(s)
	host, port, err := net.SplitHostPort(s)
	if err != nil { // s is only a host or only a port
		host, port = s, defaultPort
		if inner, ok := strings.CutPrefix(s, "["); ok && strings.HasSuffix(s, "]") {
			host = strings.TrimSuffix(inner, "]")
		}
		if strings.Trim(s, "0123456789") == "" {
			host, port = defaultHost, s
		}
	}
	isName := !strings.ContainsAny(host, ":/[]@, \t")
	literal, _, _ := strings.Cut(host, "%") // strip the zone of an IPv6 address
	if s == "" || port == "" || !isName && net.ParseIP(literal) == nil {
		return "", errAddr
	}
	if _, err := net.LookupPort("tcp", port); err != nil {
		return "", errAddr
	}
	return net.JoinHostPort(host, port), nil
}

// withoutPassword hides everything before the last "@", so that an error does not show the password of a URL.
func withoutPassword(addr string) string {
	if at := strings.LastIndex(addr, "@"); at >= 0 {
		return "..." + addr[at:]
	}
	return addr
}

// brokerAddr returns the broker's addresses from --addr, else from the environment, else the default address.
func (a *app) brokerAddr(flags *pflag.FlagSet) (addrList, error) {
	env := a.env.Get(addrEnv)
	if env == "" || flags.Changed("addr") {
		return a.addr, nil
	}
	var addrs addrList
	if err := addrs.Set(env); err != nil {
		return "", fmt.Errorf("%s=%s: %w", addrEnv, withoutPassword(env), err)
	}
	return addrs, nil
}
