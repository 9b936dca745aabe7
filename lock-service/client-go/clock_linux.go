package palisade

import (
	"syscall"
	"time"
	"unsafe"
)

const clockBoottime = 7

// now reads CLOCK_BOOTTIME, which never jumps and keeps running while the machine is suspended.
func now() time.Duration {
	var t syscall.Timespec
	_, _, failed := syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, clockBoottime, uintptr(unsafe.Pointer(&t)), 0)
	if failed != 0 {
		return sinceStart()
	}
	return time.Duration(t.Nano())
}
