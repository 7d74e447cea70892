package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"github.com/spf13/cobra"
)

// healthCommand returns the command for health probes that have no HTTP client, as in a container.
func (a *app) healthCommand() *cobra.Command {
	var ready, container bool
	c := &cobra.Command{
		Use:   "health",
		Short: "Check the health of the broker on this machine",
		Long: `Requests /healthz from the address in the broker's 'http' setting. The command reads that setting
from the same file and variables as 'leasemq broker'.

The exit code is 0 if the broker is healthy or still starting, and 1 if it has failed or does not
answer.`,
		Args: noArguments,
	}
	c.Flags().BoolVar(&ready, "ready", false,
		"request /readyz instead, which reports whether the broker accepts all requests")
	c.Flags().BoolVar(&container, "container", false,
		"check the container's program, which may also be a standby, a gateway, a worker or a relay, at the port that its "+
			"flags and settings name; one without an HTTP port passes")
	c.Flags().String("http", "", "`HOST:PORT` to connect to (default: the broker's setting)")
	c.Flags().Bool("http-tls", false, "use HTTPS (default: the broker's setting)")
	configFlag(c.Flags())
	c.RunE = a.does(func(ctx context.Context, _ []string) error {
		s := a.gatherSettings(c.Flags(), a.configFile(c.Flags()))
		if container && !c.Flags().Changed("http") {
			if addr, isTLS, isKnown := a.healthPortOf(containerCommand()); isKnown && addr == "" {
				a.note("leasemq: the container's program has no HTTP port to check")
				return nil
			} else if isKnown {
				s.HTTP, s.HTTPTLS = addr, isTLS
			}
		}
		if s.HTTP == "" {
			return usageError{errors.New("the broker has no HTTP port: it needs the setting 'http'")}
		}
		path := "/healthz"
		if ready {
			path = "/readyz"
		}
		ctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		if s.HTTPTLS {
			return a.askHealth(ctx, "https://"+s.HTTP+path)
		}
		return a.askHealth(ctx, "http://"+s.HTTP+path)
	})
	return c
}

// askHealth requests url and prints the answer. It returns an error unless the status is 200.
func (a *app) askHealth(ctx context.Context, url string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	if host := request.URL.Hostname(); host == "" || net.ParseIP(host).IsUnspecified() {
		request.Host = "localhost" // with any other name, the broker would hide its reasons as from a remote caller
	}
	// This client uses no proxy. It skips verification because the broker's certificate need not name the loopback
	// address, and the request contains no secret.
	direct := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	answer, err := direct.Do(request)
	if errors.Is(err, http.ErrSchemeMismatch) {
		return fmt.Errorf("%s does not use HTTPS: try --http-tls=false", request.URL.Host)
	}
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(io.LimitReader(answer.Body, 4<<10))
	if err != nil {
		return err
	}
	said := strings.TrimSpace(string(text))
	if answer.StatusCode == http.StatusBadRequest && answer.TLS == nil && strings.Contains(said, "HTTPS") {
		return fmt.Errorf("%s uses HTTPS: try --http-tls", request.URL.Host)
	}
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("the broker is not healthy: %s", said)
	}
	return a.print(struct {
		State string `json:"state"`
	}{said}, func(w io.Writer) { fmt.Fprintln(w, said) })
}
