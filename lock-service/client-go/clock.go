package palisade

import "time"

// forever is a point in time that is never reached. It is small enough that adding a timeout does not overflow.
const forever = time.Duration(1 << 62)

var start = time.Now()

func sinceStart() time.Duration { return time.Since(start) }

// milliseconds rounds up.
func milliseconds(d time.Duration) int64 {
	return int64((d + time.Millisecond - 1) / time.Millisecond)
}
