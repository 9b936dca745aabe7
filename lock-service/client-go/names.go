package palisade

import (
	"context"
	"net"
	"net/netip"
	"net/url"
	"sync"
	"time"
)

const (
	// The shortest time from the beginning of one lookup of a name to the next. One lookup can be a dozen DNS queries.
	lookupInterval = time.Second
	// Until a lookup is this old, callers prefer its result to the last addresses.
	lookupPatience = 100 * time.Millisecond
	longestLookup  = 30 * time.Second
	// How long an address may take to answer before the next one is tried too. net.Dialer waits as long.
	nextAddressDelay = 300 * time.Millisecond
)

// hostNames resolves the host names of the nodes, and keeps their last addresses for the time when DNS fails.
type hostNames struct {
	lookUp func(ctx context.Context, host string) ([]string, error)
	mutex  sync.Mutex
	names  map[string]*hostName
}

type hostName struct {
	// The result of the last lookup that succeeded, and the error of the last lookup.
	addresses []string
	err       error
	// When the newest lookup began. done is closed when that lookup ends.
	began     time.Time
	done      chan struct{}
	isRunning bool
}

func newHostNames(urls []string) *hostNames {
	h := &hostNames{lookUp: net.DefaultResolver.LookupHost, names: make(map[string]*hostName)}
	for _, text := range urls {
		if parsed, err := url.Parse(text); err == nil && !isIPAddress(parsed.Hostname()) {
			h.names[parsed.Hostname()] = &hostName{}
		}
	}
	return h
}

func isIPAddress(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}

// DialContext is like that of net.Dialer.
func (h *hostNames) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil || h.names[host] == nil {
		return (&net.Dialer{}).DialContext(ctx, network, address)
	}
	addresses, err := h.resolve(ctx, h.names[host])
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	return dialAny(ctx, addresses, func(ctx context.Context, ip string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, network, net.JoinHostPort(ip, port))
	})
}

// dialAny returns the first connection to one of the addresses. It tries the next address when the last has failed or
// is slow, and keeps waiting for the slow ones.
func dialAny(
	ctx context.Context, addresses []string, dial func(context.Context, string) (net.Conn, error),
) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	returned := make(chan struct{})
	defer close(returned)
	connected, failed := make(chan net.Conn), make(chan error, len(addresses))
	try := func(address string) {
		conn, err := dial(ctx, address)
		if err != nil {
			failed <- err
			return
		}
		select {
		case connected <- conn:
		case <-returned:
			conn.Close()
		}
	}
	var firstErr error
	for begun, failures := 0, 0; failures < len(addresses); {
		var next <-chan time.Time
		if begun < len(addresses) {
			go try(addresses[begun])
			begun++
			next = time.After(nextAddressDelay)
		}
		select {
		case conn := <-connected:
			return conn, nil
		case err := <-failed:
			failures++
			if firstErr == nil {
				firstErr = err
			}
		case <-next:
		}
	}
	return nil, firstErr
}

// resolve returns at least one address, or an error if the name has never had one.
func (h *hostNames) resolve(ctx context.Context, name *hostName) ([]string, error) {
	h.mutex.Lock()
	// Look up the other hosts too. The client may first need them when DNS has already failed.
	for host, each := range h.names {
		if !each.isRunning && time.Since(each.began) >= lookupInterval {
			each.isRunning, each.began, each.done = true, time.Now(), make(chan struct{})
			go h.runLookup(host, each)
		}
	}
	done := name.done
	if len(name.addresses) > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, name.began.Add(lookupPatience))
		defer cancel()
	}
	h.mutex.Unlock()

	select {
	case <-done:
	case <-ctx.Done():
	}

	h.mutex.Lock()
	defer h.mutex.Unlock()
	switch {
	case len(name.addresses) > 0:
		return name.addresses, nil
	case name.err != nil:
		return nil, name.err
	}
	return nil, ctx.Err()
}

func (h *hostNames) runLookup(host string, name *hostName) {
	ctx, cancel := context.WithTimeout(context.Background(), longestLookup)
	defer cancel()
	addresses, err := h.lookUp(ctx, host)
	if err == nil && len(addresses) == 0 {
		err = &net.DNSError{Err: "no address", Name: host, IsNotFound: true}
	}
	h.mutex.Lock()
	defer h.mutex.Unlock()
	if err == nil {
		name.addresses = addresses
	}
	name.err, name.isRunning = err, false
	close(name.done)
}
