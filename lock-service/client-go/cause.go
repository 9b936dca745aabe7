//go:build go1.20

package palisade

import "context"

// withCause returns a context and a function that ends it with an error. context.Cause then returns this error.
func withCause(parent context.Context) (context.Context, func(error)) {
	return context.WithCancelCause(parent)
}
