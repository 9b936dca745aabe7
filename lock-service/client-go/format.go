package palisade

import (
	"fmt"
	"strings"
)

const redacted = "REDACTED"

// redactedConfig has no methods, so printing it does not recurse.
type redactedConfig Config

// String returns the settings without the access token, passwords and header values. The package fmt does not call it
// for a Config in an unexported field, so use TokenFile instead of Token there. A struct that embeds Config inherits
// String and GoString.
func (c Config) String() string { return fmt.Sprintf("%+v", c.redact()) }

// GoString is like String, for %#v.
func (c Config) GoString() string {
	return strings.Replace(fmt.Sprintf("%#v", c.redact()), "redactedConfig", "Config", 1)
}

func (c Config) redact() redactedConfig {
	shown := redactedConfig(c)
	shown.Proxy, shown.Headers = withoutCredentials(c.Proxy), c.Headers.Clone()
	if all := strings.Join(c.Endpoints, ","); withoutCredentials(all) != all {
		shown.Endpoints = []string{redacted}
	}
	for name := range shown.Headers {
		shown.Headers[name] = []string{redacted}
	}
	if c.Token != "" {
		shown.Token = redacted
	}
	return shown
}

// withoutCredentials returns the part of a URL between its password and its query, even if the URL is invalid.
func withoutCredentials(url string) string {
	beforeQuery, query, _ := strings.Cut(url, "?")
	if strings.Contains(query, "@") {
		return redacted
	}
	return beforeQuery[strings.LastIndex(beforeQuery, "@")+1:]
}
