package palisade

import (
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
)

// caFile lets a transport follow changes of its CA file. The CAs of a transport must not change, so after a change,
// the first transport passes its https requests on to a clone.
type caFile struct {
	name    string
	first   *http.Transport
	current atomic.Pointer[http.Transport]
}

func newCAFile(name string, transport *http.Transport) (*caFile, error) {
	name, err := filepath.Abs(name) // The program may change its directory.
	f := &caFile{name: name, first: transport}
	f.current.Store(transport)
	// A wrapper would break programs whose Config.Transport expects an *http.Transport.
	transport.RegisterProtocol("https", f)
	return f, err
}

func (f *caFile) RoundTrip(request *http.Request) (*http.Response, error) {
	if current := f.current.Load(); current != f.first {
		return current.RoundTrip(request)
	}
	return nil, http.ErrSkipAltProtocol
}

// reload reads the file again, unless it is a pipe, and reports whether its CAs differ from those of used. If the file
// is unusable, the previous CAs stay.
func (f *caFile) reload(used *http.Transport) (hasChanged bool, err error) {
	if info, err := os.Stat(f.name); err != nil || !info.Mode().IsRegular() {
		return false, err
	}
	config, err := newTLS(f.name, nil)
	if err != nil || config.RootCAs.Equal(used.TLSClientConfig.RootCAs) {
		return false, err
	}
	next := used.Clone()
	next.TLSClientConfig.RootCAs, next.TLSClientConfig.ClientSessionCache = config.RootCAs, config.ClientSessionCache
	if f.current.CompareAndSwap(used, next) {
		used.CloseIdleConnections()
	}
	return true, nil
}
