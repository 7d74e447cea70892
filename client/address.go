package client

import (
	"net"
	"net/url"
	"strings"
)

const (
	urlScheme   = "leasemq"
	defaultPort = "7650"
)

// splitAddress reads leasemq://USER:PASSWORD@HOST:PORT. Other addresses it returns as they are. Errors have nothing
// of the address in them, since a password may be in it.
func splitAddress(addr string) (hostPort string, login Login, err error) {
	if !strings.Contains(addr, "://") {
		return addr, nil, nil
	}
	u, err := url.Parse(addr)
	if err != nil || u.Scheme != urlScheme || u.Hostname() == "" || strings.Trim(u.Path, "/")+u.RawQuery+u.Fragment != "" {
		return "", nil, &net.AddrError{
			Err:  "a URL like leasemq://user:password@host:7650 is needed, in which all but letters, digits, '-', '_' and '.' of the password is written as %40 for @",
			Addr: urlScheme + "://",
		}
	}
	port := u.Port()
	if port == "" {
		port = defaultPort
	}
	if u.User != nil {
		password, _ := u.User.Password()
		login = LoginAs(u.User.Username(), password)
	}
	return net.JoinHostPort(u.Hostname(), port), login, nil
}
