package palisade

import (
	"fmt"
	"strings"
)

const redacted = "REDACTED"

// Format prints the Config without the access token, passwords and header values. The package fmt does not call it for
// a Config in an unexported field.
func (c Config) Format(out fmt.State, verb rune) {
	// This type has no methods, so printing it does not recurse.
	type settings Config
	shown := settings(c)
	shown.Endpoints, shown.Proxy, shown.Headers = nil, withoutUser(c.Proxy), c.Headers.Clone()
	for _, endpoint := range c.Endpoints {
		shown.Endpoints = append(shown.Endpoints, withoutUser(endpoint))
	}
	for name := range shown.Headers {
		shown.Headers[name] = []string{redacted}
	}
	if c.Token != "" {
		shown.Token = redacted
	}
	switch {
	case verb == 'v' && out.Flag('#'):
		fmt.Fprint(out, strings.Replace(fmt.Sprintf("%#v", shown), "settings", "Config", 1))
	case out.Flag('+'):
		fmt.Fprintf(out, "%+v", shown)
	default:
		fmt.Fprint(out, shown)
	}
}

// withoutUser hides the user and password of a URL, even if it is invalid.
func withoutUser(url string) string {
	if at := strings.LastIndex(url, "@"); at >= 0 {
		return redacted + url[at:]
	}
	return url
}
