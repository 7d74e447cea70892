// Command roots prints the public CA certificates for the image. They come from a module, so that a release does not
// depend on the machine that builds it, and never contains that machine's private CAs.
package main

import (
	"encoding/pem"
	"log"
	"os"

	"golang.org/x/crypto/x509roots/fallback/bundle"
)

const header = `# The CA certificates of Mozilla's NSS, from golang.org/x/crypto/x509roots/fallback.
# They are subject to the Mozilla Public License 2.0: https://mozilla.org/MPL/2.0/
`

func main() {
	text := []byte(header)
	for root := range bundle.Roots() {
		if root.Constraint == nil { // PEM cannot say that a CA is trusted only in part
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})...)
		}
	}
	if _, err := os.Stdout.Write(text); err != nil {
		log.Fatal(err)
	}
}
