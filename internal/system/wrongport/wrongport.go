// Package wrongport has the error by which package client tells the commands that a port is not a broker's.
package wrongport

import "errors"

// ErrHTTP means that a request was answered in HTTP.
var ErrHTTP = errors.New("the port answers in HTTP, as the console and the HTTP API do")
