package palisade

import (
	"fmt"
	"log"
	"runtime/debug"
)

// setLogger makes the client log with write. If that is nil, warnings go to the standard logger, as in net/http, and
// details are dropped. If write panics, its line also goes to the standard logger.
func (c *Client) setLogger(write func(...any)) {
	if write == nil {
		c.warn = func(parts ...any) { log.Print("palisade: ", fmt.Sprint(parts...)) }
		c.logDetail = func(...any) {}
		return
	}
	c.warn = func(parts ...any) {
		line := "palisade: " + fmt.Sprint(parts...)
		defer func() {
			if reason := recover(); reason != nil {
				log.Print(line, " (the logger panicked: ", reason, ")")
			}
		}()
		write(line)
	}
	c.logDetail = c.warn
}

// logRepeated logs a failure that can repeat every second. Only the first of a series is a warning.
func (c *Client) logRepeated(isFirst bool, parts ...any) {
	if isFirst {
		c.warn(parts...)
	} else {
		c.logDetail(parts...)
	}
}

// callSafely calls an application's callback, and logs its panic.
func (c *Client) callSafely(name string, callback func()) {
	defer func() {
		if reason := recover(); reason != nil {
			c.warn(name, " panicked: ", reason, "\n", string(debug.Stack()))
		}
	}()
	callback()
}
