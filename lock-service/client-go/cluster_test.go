package palisade_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
	"example.invalid/palisade/lock-service/client-go/palisadetest"
)

const patience = palisade.Patience

// With this TTL, a client learns of a forced release within 4 s, and a busy machine loses no lock.
const shortTTL = 12 * time.Second

var eventually = palisade.Eventually

// realNode is a node that ends with its test.
type realNode struct{ *palisadetest.TestNode }

func startNode(t testing.TB) realNode { return realNode{palisadetest.NewTestNode(t)} }

func (n realNode) config() palisade.Config {
	return palisade.Config{Endpoints: []string{n.Endpoint}, Owner: "tests", Timeout: patience}
}

// client returns a client of the node, and a name for a lock.
func (n realNode) client(t testing.TB) (*palisade.Client, string) {
	return newClient(t, n.config()), t.Name()
}

// client is for tests that do not look at their node.
func client(t testing.TB) (*palisade.Client, string) { return startNode(t).client(t) }

// view says who holds a lock and who waits for it.
type view struct {
	Holders []struct {
		LeaseID string `json:"lease_id"`
	}
	Queue []struct{}
}

func (n realNode) view(t testing.TB, name string) (v view) {
	t.Helper()
	eventually(t, "the lock can be read", func() bool { return get(n.Endpoint+"/v1/locks?name="+name, &v) })
	return v
}

// endLease ends the lease of a lock's holder at once, as an administrator does.
func (n realNode) endLease(t testing.TB, name string) {
	t.Helper()
	body := fmt.Sprintf(`{"lease_id":%q,"now":true}`, n.view(t, name).Holders[0].LeaseID)
	answer, err := http.Post(n.Endpoint+"/v1/leases/revoke", "application/json", strings.NewReader(body))
	if err != nil || answer.StatusCode != http.StatusOK {
		t.Fatal(answer, err)
	}
	answer.Body.Close()
}

// get reads JSON, with a client that is not the one under test.
func get(url string, into any) bool {
	answer, err := http.Get(url)
	if err != nil {
		return false
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	return err == nil && answer.StatusCode == http.StatusOK && (into == nil || json.Unmarshal(text, into) == nil)
}
