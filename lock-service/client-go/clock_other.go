//go:build !linux

package palisade

import "time"

// now reads a clock that never jumps, but may stop while the machine is suspended.
func now() time.Duration { return sinceStart() }
