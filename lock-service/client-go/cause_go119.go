//go:build !go1.20

package palisade

import "context"

// withCause returns a context and a function that ends it. The function ignores its error, because Go 1.19 has no
// context.Cause.
func withCause(parent context.Context) (context.Context, func(error)) {
	ctx, cancel := context.WithCancel(parent)
	return ctx, func(error) { cancel() }
}
