package palisade

import (
	"fmt"
	"log"
	"runtime/debug"
)

// setLogger makes the client log with write, which may be nil. A panic is never hidden: it goes to the standard logger
// if the application has no logger, or if that logger panics.
func (c *Client) setLogger(write func(...any)) {
	if write == nil {
		c.log = func(...any) {}
		c.logPanic = func(parts ...any) { log.Print("palisade: ", fmt.Sprint(parts...)) }
		return
	}
	c.log = func(parts ...any) {
		line := "palisade: " + fmt.Sprint(parts...)
		defer func() {
			if reason := recover(); reason != nil {
				log.Print(line, " (the logger panicked: ", reason, ")")
			}
		}()
		write(line)
	}
	c.logPanic = c.log
}

// callSafely calls an application's callback, and logs its panic.
func (c *Client) callSafely(name string, callback func()) {
	defer func() {
		if reason := recover(); reason != nil {
			c.logPanic(name, " panicked: ", reason, "\n", string(debug.Stack()))
		}
	}()
	callback()
}
