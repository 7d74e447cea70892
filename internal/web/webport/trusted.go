package webport

import (
	"context"
	"net/http"
)

type trustedKey struct{}

// TrustNetwork marks every request as coming from a network that the operator trusts.
func TrustNetwork(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), trustedKey{}, true)))
	})
}

// IsTrusted reports whether a request has passed through TrustNetwork. Its caller needs no login while the broker has
// no users, even if it is remote.
func IsTrusted(r *http.Request) bool { return r.Context().Value(trustedKey{}) != nil }
