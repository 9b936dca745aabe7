package palisade

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// endpoint is the address of a node. Its scheme is empty if the user wrote none.
type endpoint struct{ scheme, host, port string }

func (e endpoint) address() string { return net.JoinHostPort(e.host, e.port) }

func (e endpoint) isLoopback() bool {
	ip, err := netip.ParseAddr(e.host)
	return strings.EqualFold(e.host, "localhost") || err == nil && ip.IsLoopback()
}

// findIn returns the endpoint of a saved login that e names.
func (e endpoint) findIn(saved []endpoint) (found endpoint, isFound bool) {
	i := slices.IndexFunc(saved, func(other endpoint) bool {
		return e.address() == other.address() && (e.scheme == "" || e.scheme == cmp.Or(other.scheme, "http"))
	})
	if i < 0 {
		return endpoint{}, false
	}
	return saved[i], true
}

// schemeRule chooses the scheme of an endpoint that has none. Credentials leave the machine unencrypted only if the user
// wrote http://.
type schemeRule struct {
	hasCA, hasCredentials, hasProxy bool
	// The endpoints of the saved login that applies.
	saved []endpoint
}

func (r schemeRule) choose(e endpoint) (string, error) {
	saved, _ := e.findIn(r.saved)
	switch {
	case e.scheme != "":
		return e.scheme, nil
	case r.hasCA:
		return "https", nil
	case saved.scheme != "":
		return saved.scheme, nil
	case r.hasCredentials && (r.hasProxy || !e.isLoopback()):
		return "", fmt.Errorf("endpoint `%[1]s` has no scheme: write https://%[1]s, or http://%[1]s to send the access token unencrypted",
			e.address())
	}
	return "http", nil
}

func newNodes(texts []string, rule schemeRule) ([]*node, error) {
	endpoints, err := parseEndpoints(texts)
	if err != nil {
		return nil, err
	}
	var nodes []*node
	for _, e := range endpoints {
		scheme, err := rule.choose(e)
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, &node{url: scheme + "://" + e.address()})
	}
	return nodes, nil
}

func invalidEndpoint(text string) error {
	return fmt.Errorf("invalid endpoint %q: expected http://HOST:PORT or https://HOST:PORT", text)
}

// isAroundEndpoint reports whether a character is ignored around an endpoint, or around a list of them.
func isAroundEndpoint(c rune) bool { return isPadding(c) || c == '"' || c == '\'' }

// parseEndpoints reads addresses that are separated by commas, semicolons or spaces.
func parseEndpoints(texts []string) ([]endpoint, error) {
	all := strings.Join(texts, ",")
	// Check before splitting, because a password can contain a separator.
	if shown := withoutCredentials(all); shown != all {
		return nil, fmt.Errorf("%w, without a user or a query", invalidEndpoint(shown))
	}
	var endpoints []endpoint
	for _, text := range strings.FieldsFunc(all, func(c rune) bool { return isAroundEndpoint(c) || c == ',' || c == ';' }) {
		scheme, host, hasScheme := strings.Cut(text, "://")
		if !hasScheme {
			scheme, host = "", text
		}
		scheme, host = strings.ToLower(scheme), strings.TrimRight(host, "/")
		port, isKnown := map[string]string{"http": "7101", "https": "443"}[scheme]
		if !hasScheme {
			port, isKnown = "7101", true
		}
		parsed, err := url.Parse("http://" + host)
		if err == nil && parsed.Port() != "" {
			port = parsed.Port()
		}
		number, portErr := strconv.ParseUint(port, 10, 16)
		isIPv6 := err == nil && strings.Contains(parsed.Hostname(), ":")
		if !isKnown || err != nil || portErr != nil || number == 0 || parsed.Hostname() == "" || parsed.Host != host ||
			isIPv6 != strings.HasPrefix(host, "[") {
			return nil, invalidEndpoint(text)
		}
		endpoints = append(endpoints, endpoint{scheme, parsed.Hostname(), port})
	}
	if len(endpoints) == 0 {
		return nil, errors.New("no endpoints: name at least one node as http://HOST:PORT")
	}
	return endpoints, nil
}
