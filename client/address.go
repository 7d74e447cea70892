package client

import (
	"cmp"
	"net"
	"net/url"
	"strings"
)

const (
	urlScheme   = "leasemq"
	defaultPort = "7650"
)

// splitAddress parses HOST:PORT or leasemq://USER:PASSWORD@HOST:PORT. In both, more hosts may follow after commas.
// A single address that is not a URL is returned as it is. Errors never quote a URL, since it may hold a password.
func splitAddress(addr string) (hostPorts []string, login Login, err error) {
	_, hosts, isURL := strings.Cut(addr, "://")
	if !isURL {
		hostPorts, err = splitList(addr)
		return hostPorts, nil, err
	}
	hosts = hosts[strings.LastIndex(hosts, "@")+1:]
	for host := range strings.SplitSeq(hosts, ",") {
		u, err := url.Parse(strings.TrimSuffix(addr, hosts) + host)
		if err != nil || u.Scheme != urlScheme || u.Hostname() == "" ||
			strings.Trim(u.Path, "/")+u.RawQuery+u.Fragment != "" {
			return nil, nil, &net.AddrError{
				Err: "the URL must look like leasemq://user:password@host:7650, with a percent-encoded password " +
					"(%40 for @)",
				Addr: urlScheme + "://",
			}
		}
		if u.User != nil {
			password, _ := u.User.Password()
			login = LoginAs(u.User.Username(), password)
		}
		hostPorts = append(hostPorts, net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), defaultPort)))
	}
	return hostPorts, login, nil
}

// splitList splits addresses at commas. It checks them now, or a typing error would stay hidden until a fail-over.
func splitList(list string) ([]string, error) {
	addrs := strings.Split(list, ",")
	if len(addrs) == 1 {
		return addrs, nil
	}
	for i := range addrs {
		addrs[i] = strings.TrimSpace(addrs[i])
		_, port, err := net.SplitHostPort(addrs[i])
		if err == nil {
			if n, _ := net.LookupPort("tcp", port); n != 0 {
				continue
			}
		}
		return nil, &net.AddrError{Err: "each address of a list needs a port, as in a:7650,b:7650", Addr: addrs[i]}
	}
	return addrs, nil
}
