package sites

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// Identity returns the protocol.HelloAnswer.BrokerID of all sites that have a receipt key.
func Identity(receiptKey []byte) string {
	sum := sha256.Sum256(append([]byte("leasemq identity "), receiptKey...))
	return fmt.Sprintf("leasemq-%x", sum[:8])
}

// Prover makes the proofs of the sites that have one receipt key. A proof needs no nonce, because it only states that a
// site with some number has existed, which stays true.
type Prover []byte

// OfRetirement returns the Proof for the other fields of r.
func (key Prover) OfRetirement(r protocol.RetireSiteRequest) string {
	r.Proof = ""
	return key.sign("leasemq site ", &r)
}

// OfComparison returns the Proof for the other fields of r.
func (key Prover) OfComparison(r protocol.CompareSitesRequest) string {
	r.Proof = ""
	return key.sign("leasemq compare ", &r)
}

// OfAnswer returns the Proof for the other fields of a.
func (key Prover) OfAnswer(a protocol.CompareSitesAnswer) string {
	a.Proof = ""
	return key.sign("leasemq answer ", &a)
}

func (key Prover) sign(label string, body protocol.Body) string {
	mac := hmac.New(sha256.New, key)
	mac.Write(body.Append([]byte(label)))
	return string(mac.Sum(nil))
}

// IsSameProof compares two proofs in constant time.
func IsSameProof(got, want string) bool { return hmac.Equal([]byte(got), []byte(want)) }
