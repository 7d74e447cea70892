// Package workspace belongs to a module that requires what only the gateway, the tools and some tests need. The file
// go.work adds these requirements to every build in a clone. In the root's go.mod, they would also raise the versions in
// every program that imports the client.
//
// The gateway is not a module of its own, because "./..." would then skip it, and "go install PATH@VERSION" would build it
// with the client of an earlier commit.
package workspace

// These imports keep "go mod tidy" from removing the requirements.
import (
	_ "github.com/chromedp/cdproto"
	_ "github.com/chromedp/chromedp"
	_ "github.com/getkin/kin-openapi/openapi3filter"
	_ "google.golang.org/grpc"
)
