package palisade

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
)

const maxMessageBytes = 512

// JobError is an error for the work of [Client.Once] and [Client.Record] that puts a message into the job history. Of
// other errors, the history gets only the type, because their text may contain secrets. It may be wrapped.
type JobError struct {
	// Message is stored, up to 512 bytes. Everybody who may read the lock can read it.
	Message string
	// Err is the cause, or nil. Its text is not stored.
	Err error
}

func (e *JobError) Error() string {
	if e.Err == nil {
		return e.Message
	}
	return e.Message + ": " + e.Err.Error()
}

// Unwrap returns Err.
func (e *JobError) Unwrap() error { return e.Err }

// historyMessage returns what the job history stores about the error of the work.
func historyMessage(err error) string {
	if e, _ := errors.AsType[*JobError](err); e != nil {
		return shortened(e.Message)
	}
	return shortened(fmt.Sprintf("%T", withoutWrappers(err)))
}

// withoutWrappers looks through the results of fmt.Errorf and errors.Join, whose types say nothing. Of several wrapped
// errors, it takes the first.
func withoutWrappers(err error) error {
	pointer := reflect.TypeOf(err)
	if pointer.Kind() != reflect.Pointer || pointer.Elem().PkgPath() != "fmt" && pointer.Elem().PkgPath() != "errors" {
		return err
	}
	inner := errors.Unwrap(err)
	if joined, isJoined := err.(interface{ Unwrap() []error }); isJoined && len(joined.Unwrap()) > 0 {
		inner = joined.Unwrap()[0]
	}
	if inner == nil {
		return err
	}
	return withoutWrappers(inner)
}

// shortened returns the beginning of a text, as valid UTF-8 that fits into the message of a result.
func shortened(text string) string {
	text = asSent(text)
	if len(text) <= maxMessageBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxMessageBytes], "")
}
