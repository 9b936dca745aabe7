// Package fakelink connects a client with the fake cluster of palisadetest, without a public name in either package.
package fakelink

// Lose makes the client report the locks of one lease as lost, before it returns.
type Lose func()

// Cluster is a transport that can take locks away between two renewals.
type Cluster interface {
	// NoteHeld is called when the program gets the locks of the lease with this secret.
	NoteHeld(secret string, lose Lose)
}
