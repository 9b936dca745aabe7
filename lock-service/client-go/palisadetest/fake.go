// Package palisadetest helps to test code that uses locks. Both a FakeCluster and a TestNode give you a real client.
//
//	cluster := palisadetest.NewFakeCluster(t)
//	cluster.Hold("invoices")
//	err := sendInvoices(ctx, cluster.Client())
package palisadetest

import (
	"net/http"
	"testing"

	palisade "example.invalid/palisade/lock-service/client-go"
)

// FakeCluster is a cluster in memory, without a process or a socket. It imitates exclusive locks, waits, elections,
// values, jobs, MinimumHold, Holders and Fence. It refuses shared locks, permits and Watch: test those with a [TestNode].
// Its leases never expire.
//
// You can call its methods from any goroutine. A method that is used wrongly fails the test.
type FakeCluster struct {
	t     testing.TB
	table *table
}

// NewFakeCluster returns a cluster in which all locks are free.
func NewFakeCluster(t testing.TB) *FakeCluster {
	return &FakeCluster{t: t, table: newTable()}
}

// Config returns the configuration for a client of the cluster. You can add to it, for example an Observer.
func (f *FakeCluster) Config() palisade.Config {
	return palisade.Config{
		Endpoints:  []string{"http://fake.invalid"},
		HTTPClient: &http.Client{Transport: transport{f.table}},
	}
}

// Client returns a new client, which is closed at the end of the test.
func (f *FakeCluster) Client() *palisade.Client {
	f.t.Helper()
	return newClient(f.t, f.Config())
}

// Hold lets somebody else acquire the lock, which must be free.
func (f *FakeCluster) Hold(name string) {
	f.t.Helper()
	if !f.table.holdForOther(name) {
		f.t.Errorf("palisadetest: Hold: %s is not free", name)
	}
}

// Free undoes Hold. If your program waits for the lock, it gets it.
func (f *FakeCluster) Free(name string) {
	f.t.Helper()
	if !f.table.freeForOther(name) {
		f.t.Errorf("palisadetest: Free: %s was not taken with Hold", name)
	}
}

// Lose takes the lock away from your program, with all locks that were acquired together with it. When Lose returns,
// their context has ended, and they are free, unless their MinimumHold lasts.
func (f *FakeCluster) Lose(name string) {
	f.t.Helper()
	if !f.table.takeAway(name) {
		f.t.Errorf("palisadetest: Lose: the application does not hold %s", name)
	}
}

// IsHeld reports whether anybody holds the lock: your program, or somebody else.
func (f *FakeCluster) IsHeld(name string) bool { return f.table.holderOf(name) != nil }

func newClient(t testing.TB, config palisade.Config) *palisade.Client {
	t.Helper()
	client, err := palisade.New(config)
	if err != nil {
		t.Fatal("palisadetest: ", err)
	}
	t.Cleanup(client.Close)
	return client
}
